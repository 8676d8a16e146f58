package session

import (
	"bytes"
	"context"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
)

// An attempt is a send or request on the fast path, which handles only success. If the attempt fails or the client
// cancels it, the slow path takes it over as its own first try. Only the slow path therefore needs the rules for
// waiting, keys and the wording of faults.
type attempt struct {
	call     *clientCall
	fast     wiring.Call
	delivery api.Delivery
	body     *[]byte // from the bodies pool
	begun    time.Time
	timeout  time.Duration

	mu      sync.Mutex
	state   attemptState
	cancel  context.CancelFunc // cancels the slow path
	outcome chan outcome       // passes the single outcome to the slow path; buffered
}

type attemptState int

const (
	attemptIdle attemptState = iota // not started, or succeeded
	attemptRunning
	attemptHandedOver // adopted by the slow path; may outlive its call, so it is not reused
)

type outcome struct {
	result api.Result
	err    error
}

var bodies = sync.Pool{New: func() any { return new([]byte) }}

// mayStart reports whether f may take the fast path: it must be a send or request that the server would pass to the
// agent unchanged.
func (s *session) mayStart(f *frame.FromClient, timeout time.Duration) bool {
	switch {
	case s.FastPath == nil, f.Type != api.KindRequest && f.Type != api.KindSend:
		return false
	case f.Key != "" && s.Rights.IsScoped(): // the server binds such a key to its topic
		return false
	case f.CheckOptions(f.Type) != nil: // the slow path reports the error
		return false
	}
	return timeout <= time.Hour // the slow path validates longer timeouts
}

// tryPush queues d on the reading goroutine, if it is a plain push that need not follow those in its lane.
func (s *session) tryPush(d *api.Delivery) bool {
	isPlain := d.Kind == api.KindPush && !d.HasOptions() && d.Headers.IsZero()
	return isPlain && s.isUnordered && s.FastPath != nil && s.FastPath.TryPush(d.Node, d.Topic, d.Body)
}

// tryPublish completes c on the reading goroutine, if d is a plain publish that need not wait for anything.
func (c *clientCall) tryPublish(d *api.Delivery) bool {
	s, ref := c.session, c.ref
	if d.Kind != api.KindPublish || d.HasOptions() || s.FastPath == nil || s.followsLane(d.Topic) {
		return false
	}
	if s.Rights.IsScoped() { // the server removes other topics' names from the receipt
		return false
	}
	published, done, err := s.FastPath.TryPublish(s.ctx, d.Topic, d.Headers, d.Body)
	switch {
	case !done:
	case err != nil:
		c.fail("", err)
	default:
		defer s.work.done()
		s.calls.remove(c)
		s.queue(frame.FromAgent{Type: frame.TypeResult, Ref: ref, Outcome: api.OutcomeQueued, Published: &published})
		s.batch.Add(s.out)
	}
	return done
}

// followsLane reports whether a publish on topic must wait for earlier ones of the session.
func (s *session) followsLane(topic string) bool {
	if s.isUnordered {
		return s.lanes.mayHaveTopic(topic)
	}
	s.lanes.mu.Lock()
	defer s.lanes.mu.Unlock()
	return s.lanes.publishes.state != laneIdle
}

func (c *clientCall) start(f *frame.FromClient, timeout time.Duration) bool {
	if c.attempt == nil || c.attempt.state == attemptHandedOver {
		c.attempt = &attempt{call: c}
	}
	a := c.attempt
	a.body = bodies.Get().(*[]byte)
	*a.body = append((*a.body)[:0], f.Body...)
	a.delivery = f.Delivery()
	a.delivery.Body = *a.body
	a.begun, a.timeout = time.Now(), timeout
	a.state = attemptRunning

	ctx := c.ctx
	if f.Key != "" { // continue even if the client disconnects, so that a retry gets the result
		ctx = c.Detached
	}
	c.isStarted = c.FastPath.StartCall(ctx, &a.fast, &a.delivery, timeout, a, &c.batch)
	if !c.isStarted {
		a.state = attemptIdle
		bodies.Put(a.takeBody())
	}
	return c.isStarted
}

func (a *attempt) takeBody() (body *[]byte) {
	body, a.body, a.delivery.Body = a.body, nil, nil
	return body
}

func (a *attempt) Complete(reply []byte, member string, err error, b *flush.Batch) {
	a.mu.Lock()
	if err != nil || a.state == attemptHandedOver {
		a.handOverLocked()
		a.mu.Unlock()
		a.outcome <- outcome{api.Result{Member: member, Reply: bytes.Clone(reply)}, err}
		return
	}
	a.state = attemptIdle
	a.mu.Unlock()
	bodies.Put(a.takeBody())
	a.call.handled(member, reply, b)
}

func (a *attempt) giveUp() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.state != attemptIdle {
		a.handOverLocked()
		a.cancel()
	}
}

func (a *attempt) handOverLocked() {
	if a.state == attemptHandedOver {
		return
	}
	ctx, cancel := context.WithDeadline(a.call.ctx, a.begun.Add(a.timeout))
	a.state = attemptHandedOver
	a.cancel = cancel
	a.outcome = make(chan outcome, 1)

	d := a.delivery
	d.First = a
	a.takeBody() // d now owns the body
	go a.call.run(ctx, cancel, d)
}

func (a *attempt) Started() time.Time { return a.begun }

func (a *attempt) Await(ctx context.Context) (api.Result, error) {
	defer context.AfterFunc(ctx, func() {
		if ctx.Err() == context.Canceled { // forward only cancellations, because the mailbox watches the deadline itself
			a.fast.Cancel()
		}
	})()
	o := <-a.outcome
	return o.result, o.err
}
