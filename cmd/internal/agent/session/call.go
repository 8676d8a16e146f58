package session

import (
	"bytes"
	"cmp"
	"context"
	"sync"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/net/flush"
)

// clientCall is a frame that awaits its result.
type clientCall struct {
	*session
	ref   frame.Ref
	kind  string
	size  int // of its body
	index int // in calls.open

	// How it is given up. Only the reading goroutine uses these.
	cancel    context.CancelFunc
	isStarted bool
	attempt   *attempt // that of this call if isStarted, and otherwise only memory
}

// deliver passes on a message. The error says that it was rejected.
func (s *session) deliver(f *frame.FromClient) error {
	if f.IsQuiet() {
		return s.deliverQuiet(f)
	}
	c, err := s.openCall(f.Ref, f.Type, len(f.Body))
	if err != nil {
		return err
	}
	timeout := cmp.Or(f.Timeout, s.Timeout)
	if s.mayStart(f, timeout) && c.start(f, timeout) {
		return nil
	}
	d := f.Delivery()
	if err := s.Check(&d, timeout); err != nil {
		s.calls.remove(c)
		s.work.done()
		return err
	}
	d.Body = bytes.Clone(d.Body)
	parent := s.ctx
	if d.Kind == api.KindOutbox { // what was read is stored, so the end of the connection leaves no holes in the order
		parent = s.Detached
	}
	ctx, cancel := context.WithTimeout(parent, timeout)
	c.cancel = cancel
	d.Put.UniqueID = !c.IsLocal || !c.forCommand
	switch {
	case d.Kind != api.KindPublish && d.Kind != api.KindPush && d.Kind != api.KindOutbox:
		go c.run(ctx, cancel, d) // ends with ctx
	case s.isUnordered:
		c.runInPool(ctx, cancel, d)
	default:
		c.runInLane(ctx, cancel, d)
	}
	return nil
}

func (c *clientCall) runInPool(ctx context.Context, cancel context.CancelFunc, d api.Delivery) {
	c.goroutinePool.run(func() { c.run(ctx, cancel, d) }) // ends with ctx
}

// runInLane runs the call when the earlier messages of its lane have left.
func (c *clientCall) runInLane(ctx context.Context, cancel context.CancelFunc, d api.Delivery) {
	waiting := &d
	claim := context.AfterFunc(ctx, func() {
		waiting.Body = nil // the lane holds the rest until its turn
		c.fail("", notStartedFault(ctx.Err(), d.Kind))
	})
	c.lanes.addJob(laneOf(d.Kind, d.Node), 0, func(*lane) {
		switch {
		case !claim():
		case waiting.Acked: // it waits for handlers, which must not hold up the lane
			go c.run(ctx, cancel, *waiting)
		case waiting.Kind == api.KindOutbox:
			c.store(ctx, cancel, *waiting)
		default:
			c.run(ctx, cancel, *waiting)
		}
	})
}

// store runs the call, and returns as soon as its message has its place in the outbox. So many share one write to disk.
func (c *clientCall) store(ctx context.Context, cancel context.CancelFunc, d api.Delivery) {
	placed := make(chan struct{})
	place := sync.OnceFunc(func() { close(placed) })
	d.Put.OnQueued = place
	c.goroutinePool.run(func() { // ends with ctx
		defer place()
		c.run(ctx, cancel, d)
	})
	<-placed
}

// notStartedFault is the fault of a message whose context ended with err while it waited in its lane.
func notStartedFault(err error, kind string) error {
	code, why := api.CodeCanceled, "it was canceled"
	if err == context.DeadlineExceeded {
		code, why = api.CodeTimeout, "it timed out"
	}
	return api.Failed(code, api.NotDelivered, kind, why+" while it waited behind earlier messages of this connection", api.Advise("retry with a longer %s, or send fewer messages concurrently", api.OptionTimeout), err)
}

// run makes the call on the slow path.
func (c *clientCall) run(ctx context.Context, cancel context.CancelFunc, d api.Delivery) {
	defer cancel()
	r, err := c.deliverNow(ctx, d)
	if err != nil {
		c.fail(r.Member, err)
		return
	}
	result := frame.FromAgent{Type: frame.TypeResult, Outcome: d.OutcomeOf(r)}
	switch d.Kind {
	case api.KindSend, api.KindRequest:
		c.handled(r.Member, r.Reply, nil)
		return
	case api.KindOutbox:
		c.stored(r.Stored)
		return
	case api.KindBroadcast:
		result.Receipt = &r.Receipt
	case api.KindPublish:
		result.Published = &r.Published
	}
	c.finish(result)
}

// deliverNow sends a message and judges its receipt.
func (s *session) deliverNow(ctx context.Context, d api.Delivery) (r api.Result, err error) {
	defer s.recoverPanic(&err)
	r, err = s.Agent.Deliver(ctx, d)
	if err != nil {
		return r, err
	}
	return r, d.Check(r)
}

// handled ends a send or request that has succeeded.
func (c *clientCall) handled(member string, reply []byte, b *flush.Batch) {
	s, ref, isRequest := c.session, c.ref, c.kind == api.KindRequest
	defer s.work.done()
	s.calls.remove(c) // before the client can see the result, and use its place
	if !isRequest || len(reply) <= smallReply {
		s.out.lock()
	} else if s.needsReservation(reply) || !s.out.lockIfRoom(messageBacklog) {
		s.out.park(parkedReply{to: s, ref: ref, member: member, body: reply})
		return
	}
	if isRequest {
		s.out.buf = frame.AppendReply(s.out.buf, ref, member, reply, s.raw)
	} else {
		s.out.buf = frame.AppendHandled(s.out.buf, ref, member)
	}
	s.out.unlock()
	b.Add(s.out)
}

// stored ends a call whose message is in the outbox.
func (c *clientCall) stored(stored api.Stored) {
	s, ref := c.session, c.ref
	defer s.work.done()
	isLast := s.calls.remove(c)
	s.out.lock()
	s.out.buf = frame.AppendStored(s.out.buf, ref, stored)
	s.unlockAfterResult(isLast)
}

// unlockAfterResult unlocks the output, and has it written. While other calls are open, the write is left to the output's
// goroutine, because the calls of a lane or of one write to disk end together, and their results can share it.
func (s *session) unlockAfterResult(isLast bool) {
	if !isLast {
		s.out.unlockAndFlushSoon()
		return
	}
	s.out.unlock()
	s.out.Flush()
}

func (c *clientCall) fail(member string, err error) {
	s, f := c.session, c.fault(err, true)
	if !s.readsOutputs || len(f.Output) == 0 {
		c.finish(frame.FromAgent{Type: frame.TypeFault, Node: member, Error: f})
		return
	}
	// The output of a failed command can be as large as a reply, so it has the same bounds on memory.
	failure := parkedReply{to: s, ref: c.ref, member: member, body: f.Output, fault: f}
	f.Output = nil
	defer s.work.done()
	s.calls.remove(c)
	s.out.park(failure)
}

// finish ends the call with a frame that has no body.
func (c *clientCall) finish(f frame.FromAgent) {
	s := c.session
	defer s.work.done()
	f.Ref = c.ref
	isLast := s.calls.remove(c)
	s.out.lock()
	s.out.buf = f.Append(s.out.buf)
	s.unlockAfterResult(isLast)
}
