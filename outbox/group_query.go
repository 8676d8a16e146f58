package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// This file has how a task learns the result of an attempt whose own call has not brought it.

// awaitResult queries the member until it has a result or has been silent for Config.FailOver.
// The result is still pending only if the pool has ended or the message was removed.
func (t *task) awaitResult() codec.OutboxResult {
	defer t.setProblem("")
	silent, limit := whileSilent, attemptTimeout
	var since time.Time // of the first unanswered query, so that a pause of this process does not count
	for t.ctx.Err() == nil && !t.o.removed(t.id()) {
		if t.resumed {
			t.askSince()
		}
		t.setProblem("") // a member that is back holds the query while its handler runs
		result, err := t.o.queryResult(t.ctx, limit, t.at)
		switch {
		case t.ctx.Err() != nil && err != nil:
		case t.isMerelySlow(err):
			since, limit = time.Time{}, min(2*limit, time.Hour) // a large result may need longer
		case errors.Is(err, unicast.ErrBusy):
			since = time.Time{}
			t.sleep(silent.Next())
		case err != nil:
			limit = attemptTimeout
			t.o.count(&t.o.stats.Unanswered, 1)
			since = cmp.Or(since, time.Now())
			if time.Since(since) >= t.o.cfg.FailOver && t.canGiveUp() {
				return codec.OutboxResult{State: codec.AttemptLost, Text: fmt.Sprintf("no answer for %v", time.Since(since).Round(time.Second))}
			}
			t.setProblem(fmt.Sprintf("%s has it and does not answer; it has %v to return", t.at.member, t.o.cfg.FailOver))
			t.sleep(silent.Next())
		case result.State == codec.AttemptPending:
			since, silent = time.Time{}, whileSilent
			t.sleep(whileSilent.Min)
		case result.State == codec.AttemptNotBegun && result.Most > 0 && int64(t.at.size) > int64(result.Most):
			return codec.OutboxResult{State: codec.AttemptFailed, Text: fmt.Sprintf("%d bytes are over its limit", t.at.size)}
		default:
			return result
		}
	}
	return codec.OutboxResult{State: codec.AttemptPending}
}

// isMerelySlow reports whether a query has timed out behind other bytes on a thin link.
func (t *task) isMerelySlow(err error) bool {
	recently := time.Now().Add(-t.o.groups.answerTime(t.at.member))
	return errors.Is(err, context.DeadlineExceeded) && t.o.groups.LastProgress(t.at.member).After(recently)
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
		body, err = o.sender.RequestReserved(ctx, at.member, resultTopic, body)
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
