package inbox

import (
	"sync"

	"github.com/parley-mesh/parley/internal/monitor/meter"
)

// Stats is a snapshot of an Inbox. It is converted to outbox.InboxStats, which documents the fields.
type Stats struct {
	Waiting int
	Streams int

	Handled                uint64
	Duplicates             uint64
	Failures, NotNow       uint64
	Forbidden              uint64
	Expired                uint64
	Skipped                uint64
	Missed                 uint64
	Forgotten              uint64
	Busy, Malformed        uint64
	Commits, CommitsFailed uint64
	Damaged                uint64
	Disabled, Remedy       string
	WriteError             string
}

// counters accumulates the Stats. It has its own lock, so code that holds any other lock can count an event.
type counters struct {
	counting sync.Mutex
	stats    Stats // counters only; Inbox.Stats fills in the gauges
}

func (c *counters) count(field *uint64, n uint64) {
	c.counting.Lock()
	defer c.counting.Unlock()
	*field += n
}

func (c *counters) counted() Stats {
	c.counting.Lock()
	defer c.counting.Unlock()
	return c.stats
}

func (b *Inbox) Stats() Stats {
	s := b.counted()
	s.Disabled, s.Remedy, s.WriteError = b.store.Condition()
	b.mu.Lock()
	defer b.mu.Unlock()
	s.Waiting, s.Streams = b.waiting, b.streams
	return s
}

func (b *Inbox) Usage() []meter.Limit {
	s := b.Stats()
	return []meter.Limit{
		meter.Bytes("inbox_bytes", s.Waiting, b.cfg.MaxWaiting, "Config.Inbox.MaxWaiting"),
		meter.Count("inbox_streams", s.Streams, b.cfg.maxStreams, ""),
	}
}
