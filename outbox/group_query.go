package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/unicast"
)

// This file has how a task learns the result of an attempt whose own call has not brought it.

// awaitResult queries the member until it has a result or has been silent for Config.FailOver.
// The result is still pending only if the pool has ended or the message was removed.
func (t *task) awaitResult() codec.OutboxResult {
	defer t.setProblem("")
	silent := whileSilent
	var since time.Time // of the first unanswered query, so that a pause of this process does not count
	for t.ctx.Err() == nil && !t.o.removed(t.id()) {
		if t.resumed {
			t.askSince()
		}
		t.setProblem("") // a member that is back holds the query while its handler runs
		result, err := t.query()
		switch {
		case t.ctx.Err() != nil && err != nil:
		case errors.Is(err, unicast.ErrBusy):
			since = time.Time{}
			t.sleep(silent.Next())
		case err != nil:
			t.o.count(&t.o.stats.Unanswered, 1)
			since = cmp.Or(since, time.Now())
			if time.Since(since) >= t.o.cfg.FailOver && t.canGiveUp() {
				return codec.OutboxResult{State: codec.AttemptLost, Text: fmt.Sprintf("no response for %v", time.Since(since).Round(time.Second))}
			}
			t.setProblem(fmt.Sprintf("%s has the job but is not responding; waiting at least %v for it to return", t.at.member, t.o.cfg.FailOver))
			t.sleep(silent.Next())
		case result.State == codec.AttemptPending:
			since, silent = time.Time{}, whileSilent
			t.sleep(whileSilent.Min)
		case result.State == codec.AttemptNotBegun && result.Most > 0 && int64(t.at.size) > int64(result.Most):
			return codec.OutboxResult{State: codec.AttemptFailed, Text: fmt.Sprintf("%d bytes exceed its size limit", t.at.size)}
		default:
			return result
		}
	}
	return codec.OutboxResult{State: codec.AttemptPending}
}

// query is queryResult for as long as the link to the member moves. On a thin link the answer may be large,
// or wait behind others, and one that is given up would cross all the same.
func (t *task) query() (codec.OutboxResult, error) {
	const longest = 24 * time.Hour // without a deadline the mailbox would set its own
	ctx, cancel := context.WithCancel(t.ctx)
	var watchdog sync.WaitGroup
	defer watchdog.Wait()
	defer cancel()
	watchdog.Go(func() {
		defer cancel()
		for await.Sleep(ctx, delivery.AttemptTimeout) {
			if time.Since(t.o.groups.LastProgress(t.at.member)) > t.o.groups.answerTime(t.at.member) {
				return
			}
		}
	})
	return t.o.queryResult(ctx, longest, t.at)
}

// askSince asks the member since when its handler runs, which a new Outbox does not know.
func (t *task) askSince() {
	answer, err := t.o.askRun(t.ctx, t.o.groups.answerTime(t.at.member), t.at.member, codec.OutboxRun{ID: t.at.query.ID})
	t.resumed = err != nil && !errors.Is(err, unicast.ErrNoListener)
	if err == nil && answer.Seq != 0 {
		t.setSince(time.Now().Add(-answer.Elapsed))
	}
}

// queryResult asks the member for the result of an attempt. The member holds the query while its handler runs.
// An attempt that has not begun there never will.
func (o *Outbox) queryResult(ctx context.Context, limit time.Duration, at *attempt) (codec.OutboxResult, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	body, err := at.query.Append(nil)
	if err == nil {
		body, err = o.sender.RequestReserved(ctx, at.member, protocol.TopicOutboxResult, body)
	}
	if err != nil {
		return codec.OutboxResult{}, err
	}
	return codec.ParseOutboxResult(body)
}

// canGiveUp reports whether anything is gained by giving up a silent member. If no other member
// is in sight, this node may be the one that is cut off.
func (t *task) canGiveUp() bool {
	return t.at.once || t.at.expires > 0 && t.at.expires <= t.o.clock.now() || t.hasMemberBeside(t.at.member)
}
