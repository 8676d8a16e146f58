package inbox

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

const (
	// reportWait is how long an Inbox that is shutting down waits for a sender to collect a result. Senders poll at
	// least every 2 s. reportTrips round trips are added, because the sender may need a new connection.
	reportWait  = 3 * time.Second
	reportTrips = 4

	// maxReserve limits the part of a shutdown timeout that is reserved for reporting results, not counting
	// reportTrips.
	maxReserve = 2 * time.Second

	// stoppedBucket lists, by stoppedKey, the attempts that the latest shutdown interrupted and those that are
	// waiting to run in isolation.
	stoppedBucket = "\x00stopped"
)

// serveRuns lets senders query running handlers, even while the mailbox shuts down.
func (b *Inbox) serveRuns() error {
	b.mailbox.Linger(lingerer{b})
	return b.mailbox.Reserve(protocol.TopicOutboxRun, b.answerRun)
}

func (b *Inbox) stopServingRuns() {
	b.mailbox.Linger(nil)
	_ = b.mailbox.Reserve(protocol.TopicOutboxRun, nil)
}

type lingerer struct{ *Inbox }

func (lingerer) Topics() []string {
	return []string{protocol.TopicOutbox, protocol.TopicOutboxResult, protocol.TopicOutboxRun}
}

func (b lingerer) Running() bool {
	b.runs.mu.Lock()
	defer b.runs.mu.Unlock()
	return len(b.runs.active) > 0
}

// Drain lets the running handlers finish, and waits until their senders have the results. Shortly before the deadline
// of ctx it cancels the handlers, so that their messages can fail over immediately. It returns the number of
// interrupted handlers.
func (b lingerer) Drain(ctx context.Context) (interrupted int) {
	x := &b.runs
	x.mu.Lock()
	x.closed = true
	active := slices.Collect(maps.Values(x.active))
	x.mu.Unlock()
	var farthest time.Duration
	for _, r := range active {
		farthest = max(farthest, b.tripTime(r))
	}

	working, reserve := ctx, time.Duration(0)
	if deadline, limited := ctx.Deadline(); limited {
		left := time.Until(deadline)
		reserve = min(left/10, maxReserve) + min(left/4, farthest)
		var cancel context.CancelFunc
		working, cancel = context.WithDeadline(ctx, deadline.Add(-reserve))
		defer cancel()
	}
	x.awaitIdle(working)

	// Half of the reserve is for the cancelled handlers to return, and half is for reporting to their senders.
	cancelled := x.cancelAll()
	ending, cancel := context.WithTimeout(ctx, reserve/2)
	defer cancel()
	x.awaitIdle(ending)
	stopped := x.abandon(cancelled)
	b.recordStopped(ctx, stopped)
	b.awaitReports(ctx)
	return len(stopped)
}

func (b lingerer) tripTime(r *run) time.Duration {
	return reportTrips * max(r.roundTrip, b.mailbox.RoundTrip(r.from))
}

func (x *runs) awaitIdle(ctx context.Context) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.changed.Await(&x.mu, ctx.Done(), nil, func() bool { return len(x.active) == 0 })
}

// abandon finishes the runs whose handlers have ignored their cancellation.
func (x *runs) abandon(cancelled []*run) (stopped []*run) {
	for _, r := range cancelled {
		x.mu.Lock()
		isAbandoned := !r.committing && x.endLocked(r, resultStopped)
		if r.result == resultStopped {
			stopped = append(stopped, r)
		}
		x.mu.Unlock()
		if isAbandoned && r.then != nil {
			r.then(nil)
		}
	}
	return stopped
}

// awaitReports waits until every recent result has been collected. It does not wait for this node's own outbox, which
// has stopped and will query after the restart.
func (b lingerer) awaitReports(ctx context.Context) {
	x := &b.runs
	for ctx.Err() == nil {
		x.mu.Lock()
		changed := x.changed.Next()
		committing := len(x.active) > 0
		unreported := slices.Collect(maps.Values(x.unreported))
		x.mu.Unlock()

		var left time.Duration
		if committing {
			left = reportWait
		}
		for _, r := range unreported {
			if r.from != b.name {
				left = max(left, reportWait+b.tripTime(r)-time.Since(r.ended))
			}
		}
		if left == 0 {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		case <-time.After(left):
		}
	}
}

func stoppedKey(a attemptKey) string {
	return string(binary.BigEndian.AppendUint64([]byte(a.from+"\x00"), a.attempt))
}

// recordStopped stores which jobs were interrupted, so that this node can tell their senders after it restarts. Without
// the record, the shutdown looks like a crash to them.
func (b *Inbox) recordStopped(ctx context.Context, stopped []*run) {
	var keys []string
	for _, r := range stopped {
		if r.job != nil {
			keys = append(keys, stoppedKey(*r.job))
		}
	}
	if keys == nil {
		return
	}
	ctx, cancel := await.Share(ctx, 0.5)
	defer cancel()
	err := b.Update(ctx, func(tx *Tx) error {
		top := tx.top()
		for old := range tx.Range(stoppedBucket, nil) {
			top.put(stoppedBucket, string(old), nil)
		}
		for _, key := range keys {
			top.put(stoppedBucket, key, []byte{})
		}
		return nil
	})
	if err != nil && !errors.Is(err, store.ErrClosed) {
		b.log.Debug("cannot record the interrupted jobs", "err", err)
	}
}
