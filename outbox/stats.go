package outbox

import (
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/kv"
)

// Stats is a snapshot of an Outbox's state and counters. Counters start at zero on Open.
type Stats struct {
	Pending, PendingBytes uint64 // queued messages; the size of queued and delayed messages, as counted toward Config.MaxBytes
	Dead, DeadBytes       uint64 // dead letters, and their size as counted toward Config.MaxBytes
	Receivers             uint64 // nodes and groups with queued messages
	Keys                  uint64 // idempotency keys that are remembered

	Puts, PutsFailed       uint64 // Put calls that succeeded, and that failed
	Commits, CommitsFailed uint64 // transactions written, each for one or more changes
	Batches, Unanswered    uint64 // batches sent, and batches that got no response
	Delivered              uint64 // messages acknowledged as handled
	Failures               uint64 // handler errors reported by receivers
	Expired, Failed        uint64 // dead letters by Reason; Expired includes Unknown
	Damaged                uint64 // damaged items found on disk; records became dead letters
	Vanished               uint64 // records lost to damage
	Salvaged               uint64 // damaged files replaced by their readable part
	Removed, Retried       uint64 // messages affected by Remove and Retry
	Missed                 uint64 // messages that an inbox acknowledged and then lost; a loss that spans a sender restart counts as 1
	Diverged               uint64 // streams restarted because this file was restored from an older copy
	Lost                   uint64 // attempts whose group member disappeared without reporting an outcome

	Delayed              uint64 // messages scheduled for later; not included in Pending
	Results, ResultBytes uint64 // retained finished jobs, with or without a result, and their size as counted toward Config.MaxResultBytes

	// Disabled explains why the Outbox rejects all calls and includes the file's path. Remedy tells the
	// operator how to fix it. Disabled is empty unless the file is unusable, or was replaced or truncated
	// while open.
	Disabled, Remedy string

	// WriteError is the error from the latest write. It is empty if that write succeeded or if Disabled is
	// set. While writes are failing, a test write is made at least every 30 seconds, so the error clears once
	// its cause is fixed.
	//
	// If a read or write has found that the file's structure is damaged, WriteError reports that damage until
	// the Outbox is reopened, and Remedy is set. Calls that do not use the damaged part may still succeed.
	WriteError string
}

// counters accumulates the Stats. It has its own lock, so code that holds any other lock can count an event.
type counters struct {
	counting sync.Mutex
	stats    Stats // counters only; Outbox.Stats fills in the gauges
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

// Stats returns a snapshot.
func (o *Outbox) Stats() Stats {
	s := o.counted()
	s.Disabled, s.Remedy, s.WriteError = o.condition()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.hurryLocked()
	s.Pending, s.PendingBytes = o.pending, uint64(o.used)
	s.Dead, s.DeadBytes = o.dead, uint64(o.deadSize)
	s.Delayed, s.Results, s.ResultBytes = o.delayed, o.results, uint64(o.resultsSize)
	s.Keys = uint64(o.keys)
	for _, q := range o.queues {
		if q.state.count > 0 {
			s.Receivers++
		}
	}
	return s
}

// Oldest returns the time at which the longest-waiting message at the head of a queue was stored, or the zero time if
// no message is waiting. It ignores messages whose handlers are running or have requested a delay. For a delayed
// message, the scheduled start time is used. A group message that has failed blocks no others, so it counts only from
// the end of its backoff.
//
// Errors: ErrClosed, *StoreError.
func (o *Outbox) Oldest() (put time.Time, err error) {
	err = o.view(func(tx kv.Tx) error {
		for node := range tx.Bucket(bucketQueues).Pairs(nil) {
			if protocol.IsGroup(string(node)) {
				put = earlier(put, o.waitingSince(tx, string(node)))
				continue
			}
			for s := range records(tx, string(node), nil) {
				if o.isRunning(s.ID) || o.isPaused(s.ID) {
					continue
				}
				// Skip a damaged record, which delivery will dead-letter.
				if r, err := s.decode(); err == nil {
					put = earlier(put, r.queuedAt())
				}
				break
			}
		}
		return nil
	})
	if err != nil {
		return time.Time{}, fmt.Errorf("outbox: oldest: %w", err)
	}
	return put, nil
}

func (a outboxAPI) Dir() string { return a.o.dir }

// Usage returns the limits at which the Outbox rejects messages, with their current usage.
func (a outboxAPI) Usage() []meter.Limit {
	o := a.o
	s := o.Stats()
	o.mu.Lock()
	defer o.mu.Unlock()
	return []meter.Limit{
		meter.Bytes("outbox_bytes", o.used+o.deadSize, o.cfg.MaxBytes, "Config.Outbox.MaxBytes"),
		meter.Bytes("result_bytes", o.unreadSize, o.cfg.MaxResultBytes, "Config.Outbox.MaxResultBytes"),
		meter.Bytes("idempotency_key_bytes", o.keysSize, o.cfg.maxKeyBytes, "Config.Outbox.MaxBytes"),
		meter.Count("outbox_receivers", int(s.Receivers), maxReceivers, ""),
	}
}
