package outbox

import (
	"log/slog"
	"sync"

	"github.com/parley-mesh/parley/internal/ratelog"
)

// Stats is a snapshot of an Outbox's state and counters. Counters start at zero on Open.
type Stats struct {
	Pending, PendingBytes uint64 // queued messages; the size of queued and delayed messages, as counted toward Config.MaxBytes
	Dead, DeadBytes       uint64 // dead letters, and their size as counted toward Config.MaxDeadBytes
	Receivers             uint64 // nodes with waiting messages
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
	Dropped                uint64 // dead letters evicted by newer ones
	Removed, Retried       uint64 // messages affected by Remove and Retry
	Missed                 uint64 // messages that an inbox acknowledged and then lost; a loss that spans a sender restart counts as 1
	Diverged               uint64 // streams restarted because this file was restored from an older copy
	Lost                   uint64 // attempts whose group member disappeared without reporting an outcome

	Delayed              uint64 // messages scheduled for later; not included in Pending
	Results, ResultBytes uint64 // retained finished jobs, with or without a result, and their size as counted toward Config.MaxResultBytes
	ResultsDropped       uint64 // results evicted by newer ones before Config.KeepResults elapsed

	// Disabled explains why the Outbox rejects all calls and includes the file's path. Remedy tells the
	// operator how to fix it. Both are empty unless the file is unusable, or was replaced or truncated while
	// open.
	Disabled, Remedy string

	// WriteError is the error from the latest write. It is empty if that write succeeded or if Disabled is
	// set. While writes are failing, a test write is made at least every 30 seconds, so the error clears once
	// its cause is fixed.
	WriteError string
}

// counters has the counters and the logs of an Outbox or Inbox.
type counters[S any] struct {
	log   *slog.Logger
	quiet *ratelog.Log // for what peers cause

	counting sync.Mutex
	stats    S // without the gauges
}

func (l *counters[S]) openLog(to *slog.Logger, node, service string) {
	l.log = to.With(slog.String("node", node), slog.String("service", service))
	l.quiet = ratelog.New(l.log)
}

// count adds n to a field of l.stats.
func (l *counters[S]) count(field *uint64, n uint64) {
	l.counting.Lock()
	defer l.counting.Unlock()
	*field += n
}

func (l *counters[S]) counted() S {
	l.counting.Lock()
	defer l.counting.Unlock()
	return l.stats
}

// Stats returns a snapshot.
func (o *Outbox) Stats() Stats {
	s := o.counted()
	s.Disabled, s.Remedy, s.WriteError = o.store.Condition()
	o.mu.Lock()
	defer o.mu.Unlock()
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

// InboxStats is a snapshot of an Inbox's state and counters. Counters start at zero on OpenInbox.
type InboxStats struct {
	Waiting int // bytes of batches that are queued or being handled
	Streams int // sender streams remembered

	Handled                uint64 // messages whose effect was committed
	Duplicates             uint64 // copies of messages already handled or skipped
	Failures, NotNow       uint64 // handler errors that count as failures, and ErrNotNow results
	Forbidden              uint64 // rejections by this node's policy
	Expired                uint64 // messages that expired before their turn
	Skipped                uint64 // messages that their senders withdrew
	Missed                 uint64 // included in Skipped: messages that this inbox acknowledged and then lost; see Stats.Missed
	Forgotten              uint64 // streams, group message receipts and results that were evicted by newer ones
	Busy, Malformed        uint64 // batches rejected
	Commits, CommitsFailed uint64 // transactions
	Damaged                uint64 // damaged items found on disk

	// Disabled explains why the Inbox rejects all calls and includes the file's path. Remedy tells the
	// operator how to fix it. Both are empty unless the file is unusable, or was replaced or truncated while
	// open.
	Disabled, Remedy string

	// WriteError is the error from the latest write. It is empty if that write succeeded or if Disabled is
	// set. While writes are failing, a test write is made at least every 30 seconds, so the error clears once
	// its cause is fixed.
	WriteError string
}

// Stats returns a snapshot.
func (b *Inbox) Stats() InboxStats {
	s := b.counted()
	s.Disabled, s.Remedy, s.WriteError = b.store.Condition()
	b.mu.Lock()
	defer b.mu.Unlock()
	s.Waiting, s.Streams = b.waiting, b.streams
	return s
}
