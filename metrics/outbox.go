package metrics

import (
	"math"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/outbox"
)

// addOutboxes exports the local and the shared outbox as one, so that the same alerts cover both.
func (c *collector) addOutboxes(reporter *status.Reporter) {
	stats := newTable[outbox.Stats](c, "parley_outbox_", outboxRows)
	oldest := c.gauge("parley_outbox_oldest_seconds", "Age of the oldest waiting message; 0 if there is none, NaN if the file cannot be read.")
	c.add(func(ch sink) {
		if boxes := reporter.Outboxes(); len(boxes) > 0 {
			stats.Collect(ch, reporter.OutboxStats())
			oldest(ch, oldestSeconds(boxes))
		}
	})
}

// oldestSeconds returns NaN if an outbox is unreadable and no other has a message.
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
		return math.NaN() // reporting an error instead would fail the whole scrape
	}
	return age
}

func (c *collector) addBacklog(reporter *status.Reporter) {
	jobs := newTable[backlog.Jobs](c, "parley_group_", backlogRows, "group")
	c.add(func(ch sink) {
		busiest, rest := backlog.Busiest(reporter.Backlog())
		for _, g := range busiest {
			jobs.Collect(ch, g.Jobs, g.Name)
		}
		if len(rest) == 0 {
			return
		}
		var other backlog.Jobs
		for _, g := range rest {
			other.Add(g.Jobs)
		}
		jobs.Collect(ch, other, "other") // the name of a real group starts with "@"
	})
}
