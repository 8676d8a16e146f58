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

// A clientCall is a client's frame that awaits its result.
type clientCall struct {
	*session
	ref   frame.Ref
	kind  string
	size  int // body size
	index int // in calls.open

	// These fields are for cancellation. Only the reading goroutine uses them.
	cancel    context.CancelFunc
	isStarted bool
	attempt   *attempt // the fast-path attempt; kept for reuse while isStarted is false
}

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
	if s.tryPush(&d) {
		c.handled("", nil, &s.batch)
		return nil
	}
	if c.tryPublish(&d) {
		return nil
	}
	d.Body = bytes.Clone(d.Body)
	parent := s.ctx
	if d.Kind == api.KindOutbox { // store every message that was read, so that a disconnect leaves no gaps in the order
		parent = s.Detached
	}
	ctx, cancel := context.WithTimeout(parent, timeout)
	c.cancel = cancel
	d.Put.UniqueID = !c.IsLocal || !c.forCommand
	switch {
	case d.Kind == api.KindSend, d.Kind == api.KindRequest:
		go c.run(ctx, cancel, d)
	case d.Kind == api.KindPublish && s.followsLane(d.Topic):
		c.runInLane(ctx, cancel, d)
	case d.Kind == api.KindBroadcast, s.isUnordered:
		c.runInPool(ctx, cancel, d)
	default:
		c.runInLane(ctx, cancel, d)
	}
	return nil
}

func (c *clientCall) runInPool(ctx context.Context, cancel context.CancelFunc, d api.Delivery) {
	c.goroutines.Go(func() { c.run(ctx, cancel, d) })
}

func (c *clientCall) runInLane(ctx context.Context, cancel context.CancelFunc, d api.Delivery) {
	waiting := &d
	claim := context.AfterFunc(ctx, func() {
		waiting.Body = nil // free the body, because the entry stays in the lane until it is reached
		c.fail("", notStartedFault(ctx.Err(), d.Kind))
	})
	c.lanes.addJob(laneOf(d.Kind, d.Node), 0, func(*lane) {
		switch {
		case !claim():
		case waiting.Acked, c.isUnordered: // its wait for handlers or for room must not block the lane
			go c.run(ctx, cancel, *waiting)
		case waiting.Kind == api.KindOutbox:
			c.store(ctx, cancel, *waiting)
		default:
			c.run(ctx, cancel, *waiting)
		}
	})
}

// store runs the call, but returns as soon as the message's position in the outbox is fixed. That lets many messages
// share one disk write.
func (c *clientCall) store(ctx context.Context, cancel context.CancelFunc, d api.Delivery) {
	placed := make(chan struct{})
	place := sync.OnceFunc(func() { close(placed) })
	d.Put.OnQueued = place
	c.goroutines.Go(func() {
		defer place()
		c.run(ctx, cancel, d)
	})
	<-placed
}

func notStartedFault(err error, kind string) error {
	code, why := api.CodeCanceled, "it was canceled"
	if err == context.DeadlineExceeded {
		code, why = api.CodeTimeout, "it timed out"
	}
	return api.Failed(code, api.NotDelivered, kind, why+" while it waited behind earlier messages of this connection", api.Advise("retry with a longer %s, or send fewer messages concurrently", api.OptionTimeout), err)
}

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

func (s *session) deliverNow(ctx context.Context, d api.Delivery) (r api.Result, err error) {
	defer s.recoverPanic(&err)
	r, err = s.Agent.Deliver(ctx, d)
	if err != nil {
		return r, err
	}
	return r, d.Check(r)
}

func (c *clientCall) handled(member string, reply []byte, b *flush.Batch) {
	s, ref, kind := c.session, c.ref, c.kind
	defer s.work.done()
	s.calls.remove(c) // before the client can see the result and reuse the slot
	if kind != api.KindRequest || len(reply) <= smallReply {
		s.out.lock()
	} else if s.needsReservation(reply) || !s.out.lockIfSpace(messageBacklog) {
		s.out.park(parkedReply{to: s, ref: ref, member: member, body: reply})
		return
	}
	switch kind {
	case api.KindRequest:
		s.out.buf = frame.AppendReply(s.out.buf, ref, member, reply, s.raw)
	case api.KindPush:
		s.out.buf = frame.AppendQueued(s.out.buf, ref)
	default:
		s.out.buf = frame.AppendHandled(s.out.buf, ref, member)
	}
	s.out.unlock()
	b.Add(s.out)
}

func (c *clientCall) stored(stored api.Stored) {
	s, ref := c.session, c.ref
	defer s.work.done()
	isLast := s.calls.remove(c)
	s.out.lock()
	s.out.buf = frame.AppendStored(s.out.buf, ref, stored)
	s.unlockAfterResult(isLast)
}

// unlockAfterResult unlocks and flushes the output. If no other call is open (isLast), it writes immediately. Otherwise
// it leaves the write to the output's goroutine, so that calls that finish together share one write.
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
	// A failed command's output can be as large as a reply, so park it under the same memory limits.
	failure := parkedReply{to: s, ref: c.ref, member: member, body: f.Output, fault: f}
	f.Output = nil
	defer s.work.done()
	s.calls.remove(c)
	s.out.park(failure)
}

func (c *clientCall) finish(f frame.FromAgent) {
	s := c.session
	defer s.work.done()
	f.Ref = c.ref
	isLast := s.calls.remove(c)
	s.out.lock()
	s.out.buf = f.Append(s.out.buf)
	s.unlockAfterResult(isLast)
}
