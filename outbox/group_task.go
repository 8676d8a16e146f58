package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast"
)

var (
	errGone   = errors.New("the message has left its queue")
	errNoSlot = errors.New("no member had a free slot in time") // the message waits in line again, without a back-off
)

// task makes one attempt to deliver a message to a group.
type task struct {
	*pool
	lane *lane
	wake chan struct{} // buffered: the message was removed, or is to be retried at once

	// Written with Outbox.mu held.
	seq     uint64    // 0: see bind
	waiting bool      // no member has accepted its message
	since   time.Time // when a member got it; zero: none has it
	problem string    // why the member's result is not known

	at      *attempt // nil: no member has the message
	avoid   []string // members at which it has not succeeded
	resumed bool     // the member got it before Open, and has not said when

	// What the task leaves to its pool.
	again  bool // the message needs another attempt
	putOff bool // it was rejected or put off
	pause  time.Duration
}

// attempt is a message at a member.
type attempt struct {
	member  string
	query   codec.OutboxJob
	acks    [][16]byte // that went with it
	size    int        // of the job
	once    bool
	expires instant
}

func newAttempt(seq uint64, r *record, a assignment) *attempt {
	return &attempt{
		member: a.member, once: r.once, expires: r.expires,
		query: codec.OutboxJob{ID: r.stream, Seq: seq, Attempt: a.attempt, Instance: a.instance},
	}
}

func (t *task) id() ID { return ID{t.q.node, t.seq} }

// run returns when a member has had the message, none takes it, or the pool has ended.
func (t *task) run() {
	if t.lane.isRetry && t.bind() == nil && t.seq == 0 {
		return
	}
	result := codec.OutboxResult{State: codec.AttemptPending}
	if t.at == nil {
		var err error
		result, err = t.dispatch()
		for err == errNoSlot && t.ctx.Err() == nil {
			t.avoid = nil // better a member that has failed than none
			result, err = t.dispatch()
		}
		if errors.Is(err, errGone) {
			t.again = false
			return
		}
	}
	if result.State == codec.AttemptPending {
		result = t.awaitResult()
	}
	switch {
	case result.State == codec.AttemptPending:
		t.again = false
	case t.at != nil:
		t.record(result)
	default: // the next attempt finds out if the message has left its queue
		t.again = true
	}
	t.putOff = result.State == codec.AttemptNotBegun
	if t.putOff && (t.avoid == nil || !t.hasMemberBeside(t.avoid...)) {
		t.pause = whileNotNow.Min
	}
}

// dispatch waits for a free member and sends it the message. It returns the result and, for
// a job that was not delivered, the cause.
func (t *task) dispatch() (codec.OutboxResult, error) {
	ctx, cancel := context.WithTimeout(t.ctx, attemptTimeout)
	defer cancel()
	var rejected *attempt
	reply, _, err := t.o.groups.Dispatch(ctx, unicast.Job{
		Group: t.q.node, Topic: t.lane.topic, Reserved: jobTopic, Prepare: t.prepare, Avoid: t.avoid,
		Rejected: func(cause error) { // the wait for the next member may be long
			rejected = &attempt{member: t.at.member}
			t.setWaiting(true)
			t.record(codec.OutboxResult{State: codec.AttemptNotBegun, Text: cause.Error()})
			if errors.Is(cause, unicast.ErrNoListener) && !t.lane.isRetry { // it goes on waiting as a retry
				t.avoidMember(rejected.member)
				cancel()
			}
		},
	})
	if err == nil {
		result, _ := codec.ParseOutboxResult(reply) // an unreadable one is pending
		return result, nil
	}
	if remote, ok := errors.AsType[*unicast.RemoteError](err); ok && !errors.Is(err, context.DeadlineExceeded) {
		return codec.OutboxResult{State: codec.AttemptFailed, Text: remote.Text}, nil
	}
	if failure, ok := errors.AsType[*unicast.Error](err); ok && failure.Outcome == unicast.NotDelivered {
		err = failure.Err
	} else if t.at != nil {
		return codec.OutboxResult{State: codec.AttemptPending}, nil
	}
	result := codec.OutboxResult{State: codec.AttemptNotBegun, Text: err.Error()}
	switch {
	case ctx.Err() == nil && isPermanent(err):
		t.at, result.State = cmp.Or(t.at, rejected), codec.AttemptFailed // so that it is set aside in the end
	case errors.Is(ctx.Err(), context.Canceled), errors.Is(err, errGone):
	case ctx.Err() != nil && errors.Is(err, unicast.ErrBusy) && t.at == nil:
		err = errNoSlot
	default:
		t.o.mu.Lock()
		t.lane.problem = result.Text
		t.o.mu.Unlock()
	}
	return result, err
}

// isPermanent reports whether a message would be rejected again.
func isPermanent(err error) bool {
	return errors.Is(err, unicast.ErrForbidden) || errors.Is(err, unicast.ErrNotUnderstood) || errors.As(err, new(*codec.LimitError))
}

// prepare records that member gets the message, and returns the job.
func (t *task) prepare(member string) ([]byte, error) {
	o := t.o
	if t.seq == 0 {
		if err := t.bind(); err != nil {
			return nil, err
		}
		if t.seq == 0 {
			return nil, errGone
		}
	}
	o.mu.Lock()
	a := assignment{member: member, instance: o.online[member].Instance, attempt: rand.Uint64()}
	o.mu.Unlock()
	var r *record
	if err := o.do(context.Background(), func(c *change) error {
		r = c.assign(t.id(), member, a.instance, a.attempt)
		return nil
	}); err != nil {
		return nil, err
	}
	if r == nil {
		return nil, errGone
	}
	t.setWaiting(false)
	t.setSince(time.Now())
	t.at = newAttempt(t.seq, r, a)
	job := t.at.query
	job.Item, job.Acks = new(r.item(o.clock.now())), o.takeAcks(member, codec.MaxOutboxAcks)
	body, err := job.Append(nil)
	t.at.acks, t.at.size = job.Acks, len(body)
	o.count(&o.stats.Batches, 1)
	return body, err
}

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
		case errors.Is(err, unicast.ErrBusy): // at a limit, not dead
			since = time.Time{}
			t.sleep(silent.Next())
		case err != nil:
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

// askSince asks the member since when its handler runs, which a new Outbox does not know.
func (t *task) askSince() {
	answer, err := t.o.askRun(t.ctx, askTime, t.at.member, codec.OutboxRun{ID: t.at.query.ID})
	t.resumed = err != nil && !errors.Is(err, unicast.ErrNoListener)
	if err == nil && answer.Seq != 0 {
		t.setSince(time.Now().Add(-answer.Elapsed))
	}
}

func (t *task) setSince(since time.Time) {
	t.o.mu.Lock()
	defer t.o.mu.Unlock()
	t.since = since
}

// isRunning reports whether a member has the message and answers. o.mu is held.
func (t *task) isRunning() bool { return !t.since.IsZero() && t.problem == "" }

func (t *task) query() (codec.OutboxResult, error) {
	ctx, cancel := context.WithTimeout(t.ctx, attemptTimeout)
	defer cancel()
	body, err := t.at.query.Append(nil)
	if err == nil {
		body, err = t.o.sender.RequestReserved(ctx, t.at.member, resultTopic, body)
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

func (t *task) hasMemberBeside(names ...string) bool {
	return slices.ContainsFunc(t.o.groups.members(t.q.node), func(name string) bool { return !slices.Contains(names, name) })
}

func (t *task) setProblem(text string) {
	t.o.mu.Lock()
	defer t.o.mu.Unlock()
	t.problem = text
}

// record stores the result of the attempt, and notes whether and when the message needs another.
func (t *task) record(result codec.OutboxResult) {
	o, at := t.o, t.at
	var again bool
	var failures uint32
	for o.do(context.Background(), func(c *change) error {
		again = c.endAttempt(t.id(), at.member, result)
		failures = readAssignment(c.tx, t.id()).failures
		c.then(func() {
			t.since = time.Time{}
			if result.State != codec.AttemptNotBegun {
				t.progressed(t.lane.topic)
			}
		})
		return nil
	}) != nil {
		if !await.Sleep(t.ctx, time.Second) { // the error is logged
			t.again = false
			return
		}
	}
	t.at, t.again = nil, again
	switch result.State {
	case codec.AttemptHandled:
		at.acks = [][16]byte{at.query.ID}
	case codec.AttemptFailed, codec.AttemptLost:
		o.quiet.Warn("an attempt at a member of a group failed", slog.String("id", t.id().String()),
			slog.String("peer", at.member), slog.String("err", result.Text))
		t.avoidMember(at.member)
		if result.Note != codec.NoteStopped {
			t.pause = o.cfg.backoffAfter(failures).Next()
		}
	}
	o.addAcks(at.member, at.acks...)
}

// avoidMember makes the next attempt go to another member, if one can take it.
func (t *task) avoidMember(name string) {
	t.avoid = append(t.avoid, name)
	if !t.hasMemberBeside(t.avoid...) {
		t.avoid = []string{name} // a member that fails at once would otherwise get every attempt
	}
}

// sleep waits for d, or until the message is removed or retried.
func (t *task) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-t.wake:
	case <-t.ctx.Done():
	}
}

// describeAttempt completes the entry of a message that waits for a group.
func (o *Outbox) describeAttempt(e *Entry, a assignment) {
	e.Member, e.Attempts, e.MaybeHandled = a.member, int(a.failures), a.member != "" || a.doubtful
	o.mu.Lock()
	defer o.mu.Unlock()
	switch q, t := o.queues[e.ID.Node], o.taskOf(e.ID); {
	case a.member != "" && t != nil:
		e.Text = t.problem
		if t.isRunning() {
			e.Running = t.since
		}
	case a.text != "":
		e.Text = a.text
	case q != nil && q.pool != nil && q.pool.lanes[laneKey{topic: e.Topic}] != nil:
		e.Text = q.pool.lanes[laneKey{topic: e.Topic}].problem
	}
}
