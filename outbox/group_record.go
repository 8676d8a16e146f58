package outbox

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// This file writes the result of an attempt to disk.

// record commits the result of the attempt, and then ends the task. If the message needs another attempt, next
// determines when. record does not block.
func (t *task) record(result wirefmt.OutboxResult, next nextStep) {
	r := &recording{task: t, result: result, ifAgain: next}
	t.next = noAttempt
	r.op = op{patience: t.patienceFor(result), apply: r.store, then: r.committed}
	if result.Output != nil {
		r.op.extraSize = outputsCost(*result.Output)
		r.op.outgrowsJob = r.op.extraSize > int64(t.size+jobGrowth)
	}
	t.o.start(&r.op)
}

// patienceFor lets the removal of a quick job wait for the commit that stores or assigns the next one. The member's
// receipt keeps the job from running again in the meantime.
func (t *task) patienceFor(result wirefmt.OutboxResult) patience {
	o := t.o
	o.mu.Lock()
	defer o.mu.Unlock()
	wasQuick := result.State == wirefmt.AttemptHandled && time.Since(t.since) < maxRideDelay
	// Other jobs may need the space or the task, or wait for a success to end their backoff.
	isAwaited := 8*(o.used+o.deadSize+o.reserved) > o.cfg.MaxBytes || 2*t.tasks > o.cfg.maxTasks || len(t.retries) > 0
	if t.patience == canWait && wasQuick && !isAwaited {
		return canRide
	}
	return t.patience
}

// A recording is the result of an attempt on its way to the disk.
type recording struct {
	*task
	op      op
	result  wirefmt.OutboxResult
	ifAgain nextStep

	// These fields are set by store.
	again    bool
	failures uint32
}

func (r *recording) store(c *change) error {
	if r.result.Output != nil {
		if err := c.admitResultOf(r.id()); err != nil {
			return err
		}
	}
	r.again = c.endAttempt(r.id(), r.at, r.result)
	var crashSensitive bool
	var crashes crashState
	if r.again {
		message, _ := queued(c.tx, r.id()).decode()
		a := readAssignment(c.tx, r.id())
		r.failures, crashSensitive, crashes = a.failures, r.o.isCrashSensitive(&message, a), a.crashes
	}
	c.then(func() {
		r.since, r.crashSensitive, r.crashes = time.Time{}, crashSensitive, crashes
		r.handled = r.result.State == wirefmt.AttemptHandled
		if r.result.State != wirefmt.AttemptNotBegun {
			r.progressedLocked(r.topicState.topic)
		}
	})
	return nil
}

func (r *recording) committed(err error) {
	if err == nil {
		r.finishAttempt()
		r.end()
		return
	}
	r.o.tasks.Go(func() {
		if r.retryCommit(err) {
			r.finishAttempt()
		}
		r.end()
	})
}

func (r *recording) finishAttempt() {
	o, at, result := r.o, r.at, r.result
	r.at = nil
	if r.again {
		r.next = r.ifAgain
	}
	// The member commits piggybacked acknowledgments only if it handles the job. Otherwise they are resent with a
	// later job.
	switch result.State {
	case wirefmt.AttemptHandled:
		at.acks = [][16]byte{at.query.ID}
	case wirefmt.AttemptFailed, wirefmt.AttemptLost:
		log, what := o.quiet.Warn, "a delivery attempt to a group member failed"
		if result.Note == wirefmt.NoteStopped {
			log, what = o.quiet.Info, "a shutdown interrupted a job"
		}
		log(what, slog.String("id", ID{r.q.node, at.query.Seq}.String()),
			slog.String("peer", at.member), slog.String("err", result.Text))
		r.hasRun = true
		r.avoidMember(at.member)
		if needsBackoff(result) {
			r.delay = o.cfg.backoffAfter(r.failures).Next()
		}
	}
	o.addAcks(at.member, at.acks...)
}

// recordInterval is the time between attempts to record a result.
const recordInterval = time.Second

// retryCommit repeats a commit that failed with err until it succeeds, and returns false if the pool stops first. The
// topic sends only awaited messages meanwhile, because their results would accumulate in memory.
func (r *recording) retryCommit(err error) bool {
	r.setProblem("the member finished the job, but the result cannot be recorded: " + err.Error())
	r.addUnrecorded(1)
	defer r.addUnrecorded(-1)
	for err != nil && await.Sleep(r.ctx, recordInterval) {
		r.promoteAwaited()
		err = r.o.doOp(context.Background(), &op{extraSize: r.op.extraSize, outgrowsJob: r.op.outgrowsJob, patience: r.patience, apply: r.store})
	}
	return err == nil
}

func (t *task) addUnrecorded(n int) {
	t.o.mu.Lock()
	defer t.o.mu.Unlock()
	t.topicState.unrecorded += n
	t.refreshLocked(t.topicState)
}

func (t *task) avoidMember(name string) {
	if !slices.Contains(t.avoid, name) {
		t.avoid = append(slices.Clip(t.avoid), name)
	}
	if !t.hasMemberExcept(t.avoid...) {
		t.avoid = []string{name} // a member that fails quickly would otherwise get every attempt
	}
}
