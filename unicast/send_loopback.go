package unicast

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/slots"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// loopback delivers a Messenger's messages to its own Handler without the network. It behaves like a connection: bodies
// are copied, the same limits apply, and each handler runs in a separate goroutine.
type loopback struct {
	slots   slots.Pool // limits the sends and requests being handled
	pushes  backlogs
	pushing wait.Gate // counts the pushes that are queued or being handled
}

func (*loopback) FarRoundTrip() time.Duration { return 0 }

func (o *loopback) exchange(c *callState, m *Messenger, env wirefmt.Envelope) ([]byte, *Error) {
	ctx := c.ctx
	var slot slots.Slot
	if env.Kind != codec.KindPing {
		waiting, stop := c.waiting()
		defer stop()
		var err error
		slot, err = o.slots.Take(waiting, slots.Need{Path: o, Topic: env.Topic, Size: len(env.Body), Deadline: c.shedDeadline(&env)}, m.ctx.Done())
		if !slot.IsHeld() && m.ctx.Err() != nil {
			return nil, notDelivered("", ErrClosed)
		}
		if !slot.IsHeld() {
			err = peer.TooManyCalls(o.slots.Taken(), err)
			m.noteIfShed(env.To, env.Topic, err)
			return nil, notDelivered("", err)
		}
	}
	env.ID = m.nextID()
	if c.options.expired(time.Now(), &env) {
		slot.Release()
		return nil, notDelivered("", ErrExpired)
	}
	if failure := c.options.checkKeyedReceiver(m.name, m.instance); failure != nil {
		slot.Release()
		return nil, failure
	}
	slot.Sent = time.Now()
	env.Timeout = c.timeout(slot.Sent)
	env.Body = copied(env.Body)
	replies := make(chan wirefmt.Reply, 1)
	e := m.newExecution(&env, time.Now())
	started := m.tasks.Start(func() {
		reply := wirefmt.Reply{Status: wirefmt.StatusHandlerPanic, Text: goexitText}
		defer func() {
			slot.IsAnswered = (reply.Status == wirefmt.StatusOK || reply.Status == wirefmt.StatusHandlerError) && time.Since(slot.Sent) < env.Timeout
			slot.Release()
			replies <- reply
		}()
		m.counters.addArrival(&env)
		if env.Kind == codec.KindPing {
			reply.Status, reply.Text, reply.Body = m.admit(m.ctx, &env, nil)
		} else {
			a := m.perform(e, &env, nil)
			reply.Status, reply.Text, reply.Body = a.Status, a.Text, a.Body
		}
	})
	if !started {
		slot.Release()
		return nil, notDelivered("", ErrClosed)
	}
	select {
	case reply := <-replies:
		body, failure := outcome(&env, &reply)
		c.options.markExpired(failure)
		return copied(body), failure
	case <-ctx.Done():
		if ctx.Err() == context.Canceled { // a timeout needs no Stop, because the handler's context has the same deadline
			e.Stop()
		}
		return nil, &Error{Outcome: Unknown, Err: await.Cause(ctx)}
	case <-m.ctx.Done():
		return nil, &Error{Outcome: Unknown, Err: ErrClosed}
	}
}

func (o *loopback) push(ctx context.Context, m *Messenger, env *wirefmt.Envelope) *Error {
	if !o.pushing.Enter() {
		return notDelivered("", ErrClosed)
	}
	x, item := &o.pushes, backlogItem{env: *env, gate: &o.pushing}
	item.env.ID, item.env.Body = m.nextPushID(), copied(env.Body)
	x.mu.Lock()
	defer x.mu.Unlock()
	err := x.addLocked(item)
	if err == ErrBusy {
		// Block until the queue has space, as a push to another node would.
		x.shrunk.Await(&x.mu, ctx.Done(), m.ctx.Done(), func() bool { err = x.addLocked(item); return err != ErrBusy })
	}
	if err == nil {
		return nil
	}
	o.pushing.Leave()
	if err == ErrBusy {
		err = peer.Busy(ctx, m.cfg.QueueBytes, "bytes of pushes queued")
	}
	return notDelivered("", err)
}

// copied returns a copy of body. An empty body becomes nil, as it would over the network.
func copied(body []byte) []byte { return append([]byte(nil), body...) }
