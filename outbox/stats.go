package outbox

import (
	"log/slog"
	"sync"

	"github.com/parley-mesh/parley/internal/quiet"
)

// Stats is a snapshot of an Outbox. Counters start at Open.
type Stats struct {
	Pending, PendingBytes uint64 // waiting messages; the share of Config.MaxBytes that they and the delayed ones have
	Dead, DeadBytes       uint64 // dead letters, and their share of Config.MaxDeadBytes
	Receivers             uint64 // nodes with waiting messages
	Keys                  uint64 // idempotency keys that are remembered

	Puts, PutsFailed       uint64 // Put calls that returned nil, and an error
	Commits, CommitsFailed uint64 // transactions written, each for one or more changes
	Batches, Unanswered    uint64 // batches sent, and those without an answer
	Delivered              uint64 // messages acknowledged as handled
	Failures               uint64 // handler errors reported by receivers
	Expired, Failed        uint64 // dead letters by Reason; Expired includes Unknown
	Damaged                uint64 // damaged items found on disk; records became dead letters
	Vanished               uint64 // records lost to damage
	Salvaged               uint64 // damaged files replaced by their readable part
	Dropped                uint64 // dead letters dropped for newer ones
	Removed, Retried       uint64 // by Remove and Retry
	Missed                 uint64 // messages that an inbox had acknowledged and has lost; a loss that spans a restart of the sender counts as 1
	Diverged               uint64 // streams restarted because this file is an older copy
	Lost                   uint64 // attempts whose member of a group went away without a result

	Delayed              uint64 // messages that wait for their time, apart from Pending
	Results, ResultBytes uint64 // ended jobs that are kept, with a result or without, and their share of Config.MaxResultBytes
	ResultsDropped       uint64 // results dropped for newer ones, before Config.KeepResults was over

	// Disabled is why the Outbox rejects all calls, including the path of its file, and Remedy is what the operator
	// should do. Both are empty unless the file is unusable, or was replaced or truncated while it was open.
	Disabled, Remedy string

	// WriteError is the error of the latest write. It is empty if that write succeeded, or if Disabled is set.
	// While writes fail, a test write is made at least every 30 seconds, so the error does not outlast its cause.
	WriteError string
}

// ledger has the counters and the logs of an Outbox or Inbox.
type ledger[S any] struct {
	log   *slog.Logger
	quiet *quiet.Log // for what peers cause

	counting sync.Mutex
	stats    S // without the gauges
}

func (l *ledger[S]) openLog(to *slog.Logger, node, service string) {
	l.log = to.With(slog.String("node", node), slog.String("service", service))
	l.quiet = quiet.New(l.log)
}

// count adds n to a field of l.stats.
func (l *ledger[S]) count(field *uint64, n uint64) {
	l.counting.Lock()
	defer l.counting.Unlock()
	*field += n
}

func (l *ledger[S]) counted() S {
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
	s.Delayed, s.Results, s.ResultBytes = o.delayed, o.endings, uint64(o.endingsSize)
	s.Keys = uint64(o.keys)
	for _, q := range o.queues {
		if q.state.count > 0 {
			s.Receivers++
		}
	}
	return s
}

// InboxStats is a snapshot of an Inbox. Counters start at OpenInbox.
type InboxStats struct {
	Waiting int // bytes of batches that are queued or being handled
	Streams int // sender streams remembered

	Handled                uint64 // messages whose effect was committed
	Duplicates             uint64 // copies of messages already handled or skipped
	Failures, NotNow       uint64 // handler errors: counted ones, and ErrNotNow
	Forbidden              uint64 // rejections by this node's policy
	Expired                uint64 // messages that expired before their turn
	Skipped                uint64 // messages that their senders withdrew
	Missed                 uint64 // part of Skipped: acknowledged earlier, then lost by this inbox; see Stats.Missed
	Forgotten              uint64 // streams, receipts for messages of groups, and results, evicted for newer ones
	Busy, Malformed        uint64 // batches rejected
	Commits, CommitsFailed uint64 // transactions
	Damaged                uint64 // damaged items found on disk

	// Disabled is why the Inbox rejects all calls, including the path of its file, and Remedy is what the operator
	// should do. Both are empty unless the file is unusable, or was replaced or truncated while it was open.
	Disabled, Remedy string

	// WriteError is the error of the latest write. It is empty if that write succeeded, or if Disabled is set.
	// While writes fail, a test write is made at least every 30 seconds, so the error does not outlast its cause.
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
