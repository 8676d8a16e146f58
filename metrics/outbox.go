package metrics

import (
	"math"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/status"
)

// addOutboxes exports the local and the shared outbox as one, so that the same alerts cover both.
func (c *collector) addOutboxes(reporter *status.Reporter) {
	stats := newTable[outbox.Stats](c, "parley_outbox_", outboxRows)
	oldest := c.gauge("parley_outbox_oldest_seconds", "Age of the oldest waiting message; 0 if there is none, NaN if the file cannot be read.")
	c.add(func(ch sink) {
		if boxes := friend.Of(reporter).Outboxes(); len(boxes) > 0 {
			stats.Collect(ch, friend.Of(reporter).OutboxStats())
			oldest(ch, oldestSeconds(boxes))
		}
	})
}

// oldestSeconds returns the age of the oldest waiting message. An unreadable outbox does not hide another's backlog.
func oldestSeconds(boxes []*outbox.Outbox) (age float64) {
	unreadable := false
	for _, box := range boxes {
		put, err := box.Oldest()
		if err != nil {
			unreadable = true
		} else if !put.IsZero() {
			age = max(age, time.Since(put).Seconds())
		}
	}
	if unreadable && age == 0 {
		return math.NaN() // an invalid metric would fail the whole scrape
	}
	return age
}
