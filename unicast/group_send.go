package unicast

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

const (
	connectWait = 200 * time.Millisecond // for a connection, before the job goes to another member

	// maxUnknown is how many members may vanish with one Idempotent job. The job may be what kills them.
	maxUnknown = 2
)

var (
	errSlowConnect = fmt.Errorf("no connection within %v", connectWait)
	errStalled     = fmt.Errorf("no reply to a ping within %v", connectWait)
)

// resendPolicy says what happens to a job whose connection breaks after it was written.
type resendPolicy uint8

const (
	resendUntilAnswered resendPolicy = iota // the same instance gets copies until it answers or has ended
	resendOnce                              // it gets one copy, since the job may go on to another member
	resendNever                             // the outcome is Unknown at once
)

// memberCall is one attempt at one member, and what came of it.
type memberCall struct {
	jobs.Route
	resend     resendPolicy
	noPrefetch bool  // it is a ticket that states no round trip
	position   uint8 // see codec.Job

	body        []byte
	failure     *Error
	capacity    int  // -1: not reported
	unreachable bool // the failure is not the answer of the member's handler or limits
	unsent      bool // the failure is the caller's, and the member was not involved
}

// verdict returns what the attempt says about its member. before is the route that it began with.
func (r *memberCall) verdict(before jobs.Route) jobs.Verdict {
	switch failure := r.failure; {
	case r.unsent:
		return jobs.Unsent
	case failure == nil:
		return jobs.Answered
	case failure.Outcome == Handled && errors.As(failure, new(*Failure)):
		return jobs.Answered // such as "not found"
	case failure.Outcome == Handled, errors.Is(failure, ErrNoResult):
		return jobs.Failed
	case r.Legacy != before.Legacy, errors.Is(failure, ErrKeyReused):
		// The message was at fault: its format is too new for this member, or its key was used.
		return jobs.Blameless
	case wasShed(failure):
		return jobs.Shed
	case r.unreachable:
		return jobs.Unreachable
	case failure.Err == ErrBusy:
		// A bare ErrBusy comes from the member's slots. One with a text has another reason.
		return jobs.Full
	case failure.Outcome == NotDelivered:
		return jobs.Rejected
	case errors.Is(failure, context.DeadlineExceeded) && !errors.Is(failure, ErrInTransit):
		return jobs.TimedOut
	case errors.Is(failure, context.Canceled):
		return jobs.Canceled
	}
	return jobs.Blameless
}

// result returns what the job's queue learns from the attempt a.
func (r *memberCall) result(a *jobs.Attempt) jobs.Result {
	result := jobs.Result{Route: r.Route, Verdict: r.verdict(a.Route), Capacity: r.capacity}
	if r.failure != nil {
		result.Err = r.failure.Err
		result.SlotUnused = r.failure.Outcome == NotDelivered && !errors.Is(r.failure, errShedByPeer)
	}
	return result
}

// replyInfo is what readReply keeps of a reply for the sender of a job.
type replyInfo struct {
	room           uint16
	unknownVersion bool // the peer could not even read the id
}

func (g *groups) isSelf(node string) bool { return node == g.m.name && g.m.handler != nil }

// call sends env to a member of the group env.To.
func (g *groups) call(c *callState, env codec.Envelope) (reply []byte, failure *Error) {
	c.used = true
	group := env.To
	switch {
	case env.Kind == codec.KindPing:
		failure = g.ping(c, &env)
	case c.options.claim != nil:
		// A Feed has chosen the member already.
		reply, failure = c.options.claim.send(c, &env)
	default:
		reply, failure = g.dispatch(c, &env)
	}
	return g.report(c, group, &env, reply, failure)
}

// report completes the results of a call to group, whose last member is env.To.
func (g *groups) report(c *callState, group string, env *codec.Envelope, reply []byte, failure *Error) ([]byte, *Error) {
	if failure != nil {
		failure.Group = group
		// A member is named only if it may have handled the message.
		if failure.Outcome != NotDelivered {
			c.options.reportNode(failure.Node)
		}
		return nil, failure
	}
	c.options.reportNode(env.To)
	if c.options.via != nil {
		*c.options.via = c.via
	}
	return reply, nil
}

// dispatch tries members until one has handled env, or may have. It leaves the last one in env.To.
func (g *groups) dispatch(c *callState, env *codec.Envelope) ([]byte, *Error) {
	o := &c.options
	if o.extras.Key != "" && !o.owned {
		return nil, notDelivered("", errKeyNeedsNode)
	}
	key := jobs.Key{Group: env.To, Topic: env.Topic, Kind: env.Kind, Large: len(env.Body) > jobs.LargeJob}
	spec := o.job
	if spec == nil {
		// This is a user's message, and no job of Dispatch.
		spec = &Job{Group: env.To}
	} else {
		key = spec.key()
	}
	q := g.sender.Queue(key)
	defer q.Release()
	if key.Unlisted {
		q.SetMembers(spec.Members, spec.Revision)
	}
	j := jobs.Job{
		OwnerKey: o.owner, Owned: o.owned, FailOver: o.idempotent, Deadline: c.shedDeadline(env),
		Size: len(env.Body), Costly: spec.Prepare != nil, Grace: o.restartWait, Avoid: spec.Avoid,
	}
	return g.tryMembers(c, env, spec, q, &j, o.narrowToMember(), nil)
}

// narrowToMember makes o the options of an attempt, which concerns one instance of one member. Only tryMembers
// goes on to another, as the result tells it.
func (o *callOptions) narrowToMember() resendPolicy {
	loss := resendUntilAnswered
	if o.idempotent {
		loss = resendOnce
	}
	o.idempotent, o.restartWait = false, 0
	return loss
}

// tryMembers is the loop of dispatch. made, if not nil, is what came of j.Attempt.
func (g *groups) tryMembers(c *callState, env *codec.Envelope, spec *Job, q *jobs.Queue, j *jobs.Job, loss resendPolicy, made *memberCall) ([]byte, *Error) {
	var unknown []*Error
	for a := &j.Attempt; ; made = nil {
		r := memberCall{resend: loss}
		if made != nil {
			// The first attempt was begun by Messenger.Start.
			r = *made
		} else if err := q.Next(j, c.waiting); err != nil {
			return nil, afterUnknown(unknown, g.waitFailure(spec.Group, env.Topic, err))
		} else {
			g.attempt(c, env, spec, a, &r)
		}
		result := r.result(a)
		result.SlotUnused = result.SlotUnused || c.options.extras.Key != "" // a repeated key is answered without a slot
		q.Finish(a, &result)

		failure := r.failure
		switch {
		case failure == nil:
			return r.body, nil
		case failure.Outcome == Handled:
			return nil, failure
		case errors.Is(failure, ErrKeyReused), r.unsent:
			// The fault is the caller's, and no other member would do better.
			return nil, afterUnknown(unknown, failure)
		case failure.Outcome == NotDelivered && wasShed(failure):
			// The job has used up its time for waiting, and would start too late at another member.
			return nil, afterUnknown(unknown, failure)
		case failure.Outcome == Unknown:
			// Only an Idempotent job goes on, and only if its member has vanished.
			if loss != resendOnce || !r.unreachable || c.ctx.Err() != nil {
				return nil, failure
			}
			unknown = append(unknown, failure)
			if len(unknown) == maxUnknown {
				failure.Err = fmt.Errorf("%w; %s was also lost while it had this message, so the message is not sent to another member", failure.Err, unknown[0].Node)
				return nil, failure
			}
		case r.Legacy != a.Legacy:
			j.Discount() // the member could not read it, and gets it again in a plain envelope
		case isFinal(failure, env.To):
			// The member lacks a listener, forbids or cannot read the job, or fails to authenticate. Another may take it.
			j.Exclude(env.To, failure)
		}
		if spec.Rejected != nil && failure.Outcome == NotDelivered {
			spec.Rejected(failure.Err)
		}
	}
}

// attempt sends env to the member of a, and fills r.
func (g *groups) attempt(c *callState, env *codec.Envelope, spec *Job, a *jobs.Attempt, r *memberCall) {
	r.Route, r.capacity = a.Route, -1
	env.To, env.Extras = a.Member(), c.options.extras
	// An earlier release gets the job as if it named that node.
	if !a.Legacy {
		env.Extras.Job = codec.Job{Group: spec.Group, Topic: spec.Topic, RTT: a.RTT + a.Lead, Ticket: a.Ticket(), Place: r.position, Unlisted: len(spec.Members) > 0}
	}
	if err := g.prepare(c, env, spec); err != nil {
		r.failure, r.unsent = notDelivered("", err), true
	} else {
		g.send(c, env, r)
	}
	r.setFailedNode(env.To)
}

// setFailedNode names member in the failure, if there is one.
func (r *memberCall) setFailedNode(member string) {
	if r.failure != nil {
		r.failure.Node = member
	}
}

// waitFailure returns the failure of a job for which its queue has no member.
func (g *groups) waitFailure(group, topic string, err error) *Error {
	if rejection, ok := err.(*Error); ok { // of the last member that was excluded
		return rejection
	}
	g.m.noteIfShed(group, topic, err)
	return notDelivered("", err)
}

// isFinal reports whether a member would reject the same message again.
func isFinal(failure *Error, member string) bool {
	return errors.Is(failure, ErrNoListener) || errors.Is(failure, ErrForbidden) ||
		errors.Is(failure, ErrNotUnderstood) || isDistrust(failure, member)
}

// afterUnknown returns the failure of a call whose last attempt was not delivered.
func afterUnknown(earlier []*Error, last *Error) *Error {
	if len(earlier) == 0 {
		return last
	}
	first := earlier[0]
	first.Err = fmt.Errorf("%w; then: %w", first.Err, last.Err)
	return first
}

// prepare completes env for its member. An error ends the call.
func (g *groups) prepare(c *callState, env *codec.Envelope, spec *Job) (err error) {
	switch {
	case g.m.ctx.Err() != nil:
		return ErrClosed
	case c.ctx.Err() != nil:
		return await.Cause(c.ctx)
	case c.options.hasTTL && c.options.expired(time.Now(), env):
		return ErrExpired
	case spec.Prepare == nil:
		return nil
	}
	env.Body, err = spec.Prepare(env.To)
	if limit := g.m.cfg.maxReserved(); err == nil && len(env.Body) > limit {
		err = &codec.LimitError{What: "body", Size: len(env.Body), Limit: limit}
	}
	return err
}

// send delivers env to one member.
func (g *groups) send(c *callState, env *codec.Envelope, r *memberCall) {
	m := g.m
	c.retry, c.via = retry{}, ""
	switch {
	case g.isSelf(env.To):
		r.body, r.failure = m.loopback.exchange(c, m, *env)
		r.capacity = int(g.remainingCapacity(env)) - 1
		return
	case r.Legacy && env.Kind == codec.KindPush:
		// An earlier release accepts pushes only at its endpoint for them.
		r.failure = m.push(c, env)
		r.unreachable = r.failure != nil
		return
	}
	g.followUp(c, env, r, g.sendOnce(c, env, r))
}

// followUp asks again for a job whose first exchange was lost, and tells the member of a cancelled one.
func (g *groups) followUp(c *callState, env *codec.Envelope, r *memberCall, class retryClass) {
	if class == lost && env.Kind != codec.KindPing && r.resend != resendNever {
		g.resend(c, env, r)
	}
	if r.failure != nil && r.failure.Outcome == Unknown && errors.Is(c.ctx.Err(), context.Canceled) {
		// The caller has given up, and the handler may still run.
		g.m.pool.Cancel(env.To, env.ID)
	}
}

// resend sends copies of a job whose connection has broken. Only the same instance knows what became of it.
func (g *groups) resend(c *callState, env *codec.Envelope, r *memberCall) {
	r.failure = g.m.awaitRetry(c, env, lost, r.failure)
	if r.failure != nil {
		// No retry is possible, as when the call's time is over.
		return
	}
	if r.resend == resendUntilAnswered {
		r.body, r.failure = g.m.exchange(c, env)
		r.unreachable = r.failure != nil && r.failure.Outcome == Unknown
		return
	}
	g.sendOnce(c, env, r)
	if r.failure != nil {
		r.failure = c.retry.finalError(c.ctx, r.failure)
		r.unreachable = r.unreachable || r.failure.Outcome == Unknown
	}
}

// sendOnce is one exchange with a member. A job waits only briefly for a connection.
func (g *groups) sendOnce(c *callState, env *codec.Envelope, r *memberCall) retryClass {
	l, failure := g.connect(c.ctx, env.To)
	if failure != nil {
		class := classOf(failure, env.To)
		r.failure, r.unreachable = failure, class != final
		return class
	}
	defer l.Release()
	return g.exchangeOn(c, l, env, r)
}

// exchangeOn is sendOnce over l.
func (g *groups) exchangeOn(c *callState, l *peer.Link, env *codec.Envelope, r *memberCall) (class retryClass) {
	if r.RTT == 0 {
		r.RTT = roundTripOf(l)
	}
	if isJob(env) {
		env.Extras.Job.RTT = r.statedRTT()
	}
	c.note = replyInfo{}
	r.body, r.failure, class = g.m.exchangeOn(c, l, env)
	r.update(c.note, class)
	return class
}

// statedRTT returns the round trip by which the member is to admit jobs ahead.
func (r *memberCall) statedRTT() time.Duration {
	if r.noPrefetch {
		return 0
	}
	return jobs.BoundRTT(r.RTT + r.Lead)
}

// update completes r after an exchange.
func (r *memberCall) update(note replyInfo, class retryClass) {
	r.capacity = int(note.room) - 1
	r.unreachable = class != final
	r.Legacy = r.Legacy || note.unknownVersion
	r.unsent = r.failure != nil && r.failure.Outcome == NotDelivered && errors.Is(r.failure, sp.ErrTooLarge)
}

// roundTripOf returns the round trip by which a member admits jobs ahead and holds slots. It is the shortest that
// was measured, since delayed acknowledgements would make a near member seem far. Only full buffers count on top.
func roundTripOf(l *peer.Link) time.Duration {
	const ackDelay = 200 * time.Millisecond // at most
	progress := l.Progress()
	return jobs.BoundRTT(max(progress.MinRoundTrip, progress.RoundTrip-ackDelay))
}

// connect returns a connection to node within connectWait. Release must follow.
func (g *groups) connect(ctx context.Context, node string) (*peer.Link, *Error) {
	if l := g.m.pool.Enter(peer.Calls, node); l != nil {
		if l.IsStalled() && !l.Responds(ctx, connectWait) {
			l.Release()
			return nil, notDelivered(l.Endpoint.URL, errStalled)
		}
		return l, nil
	}
	brief, cancel := context.WithTimeout(ctx, connectWait)
	defer cancel()
	l, failure := g.m.connect(brief, peer.Calls, node, peer.FirstDial)
	if failure != nil && brief.Err() != nil {
		// The job's own deadline need not have passed, so the error must not match that of a context.
		failure.Err = errSlowConnect
	}
	return l, failure
}
