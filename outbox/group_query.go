package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/unicast"
)

// This file asks a member for the result of an attempt whose call has ended without one.

func (t *task) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-t.wake:
	case <-t.ctx.Done():
	}
}

// awaitResult queries the member until it reports a result or has been unresponsive for Config.FailOver. The result
// is still pending only if the pool has stopped or the message was removed.
func (t *task) awaitResult() wirefmt.OutboxResult {
	defer t.setProblem("")
	backoff := noReplyBackoff
	var since time.Time // time of the first unanswered query; an earlier suspend of this process does not count
	for t.ctx.Err() == nil && !t.o.removed(t.id()) {
		if t.resumed {
			t.fetchStartTime()
		}
		t.setProblem("") // a member that has recovered does not reply until its handler returns
		result, err := t.query()
		switch {
		case t.ctx.Err() != nil && err != nil:
		case errors.Is(err, unicast.ErrBusy):
			since = time.Time{}
			t.sleep(backoff.Next())
		case t.o.isRejectedServer(err) && t.canLeaveRejectingMember():
			return wirefmt.OutboxResult{State: wirefmt.AttemptLost, Text: "it rejects the request for the result: " + rejectionOf(err)}
		case t.o.isRejectedServer(err):
			since = time.Time{}
			t.setProblem(t.describeRejectedQuery(err))
			t.sleep(backoff.Next())
		case err != nil:
			t.o.count(&t.o.stats.Unanswered, 1)
			since = cmp.Or(since, time.Now())
			if time.Since(since) >= t.o.cfg.FailOver && t.canGiveUp() {
				return wirefmt.OutboxResult{State: wirefmt.AttemptLost, Text: fmt.Sprintf("no response for %v", time.Since(since).Round(time.Second))}
			}
			t.setProblem(fmt.Sprintf("%s has the job but is not responding; waiting at least %v for it to return", t.at.member, t.o.cfg.FailOver))
			t.sleep(backoff.Next())
		case result.State == wirefmt.AttemptPending:
			since, backoff = time.Time{}, noReplyBackoff
			t.sleep(noReplyBackoff.Min)
		case result.State == wirefmt.AttemptNotBegun && result.Most > 0 && int64(t.at.size) > int64(result.Most):
			t.at.rejected = true
			return wirefmt.OutboxResult{State: wirefmt.AttemptFailed, Text: fmt.Sprintf("%d bytes exceed its size limit", t.at.size)}
		default:
			return result
		}
	}
	return wirefmt.OutboxResult{State: wirefmt.AttemptPending}
}

// query calls queryResult, and keeps waiting as long as the link to the member makes progress. On a slow link the
// reply may be large or queued behind others, and an abandoned reply would still use the bandwidth.
func (t *task) query() (wirefmt.OutboxResult, error) {
	const longest = 24 * time.Hour // overrides the Messenger's default timeout
	ctx, cancel := context.WithCancel(t.ctx)
	var watchdog sync.WaitGroup
	defer watchdog.Wait()
	defer cancel()
	watchdog.Go(func() {
		defer cancel()
		for await.Sleep(ctx, delivery.AttemptTimeout) {
			if time.Since(t.o.mail.LastProgress(t.at.member)) > t.o.answerTime(t.at.member) {
				return
			}
		}
	})
	return t.o.queryResult(ctx, longest, t.at)
}

// fetchStartTime asks the member when its handler started, which is unknown after the Outbox is reopened.
func (t *task) fetchStartTime() {
	answer, err := t.o.askRun(t.ctx, t.o.answerTime(t.at.member), t.at.member, wirefmt.OutboxRun{ID: t.at.query.ID})
	t.resumed = err != nil && !errors.Is(err, unicast.ErrNoListener)
	if err == nil && answer.Seq != 0 {
		t.setSince(time.Now().Add(-answer.Elapsed))
	}
}

// queryResult asks the member for the result of an attempt. The member delays its reply while the handler runs. If
// the attempt has not started, the query prevents it from ever starting.
func (o *Outbox) queryResult(ctx context.Context, limit time.Duration, at *attempt) (wirefmt.OutboxResult, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	body, err := at.query.Append(o.requestHeader(""))
	if err == nil {
		body, err = o.mail.RequestReserved(ctx, at.member, protocol.TopicOutboxResult, body)
	}
	if err != nil {
		return wirefmt.OutboxResult{}, err
	}
	return wirefmt.ParseOutboxResult(body)
}

// canGiveUp reports whether to abandon the attempt at an unresponsive member. If no other member is visible, the task
// normally keeps waiting, because this node may be the one that is partitioned.
func (t *task) canGiveUp() bool {
	return t.at.once || t.hasExpired() || t.hasMemberExcept(t.at.member)
}

func (t *task) hasExpired() bool { return t.at.expires > 0 && t.at.expires <= t.o.clock.now() }
