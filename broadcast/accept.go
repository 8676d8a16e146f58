package broadcast

import (
	"context"
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// An outcome is the result of a received reliable message. Until the handler starts, any goroutine that received the
// message may abort it. After that, only the goroutine that runs the handler may finish it.
type outcome struct {
	begun bool          // the handler has started, or the message was aborted; guarded by Broadcaster.mu
	done  chan struct{} // closed when err is set
	err   error         // valid once done is closed
}

// accept handles a reliable broadcast that arrived by unicast, and returns its outcome to the sender. If the handler
// is idle, it runs on the calling goroutine.
func (b *Broadcaster) accept(ctx context.Context, from string, payload []byte) ([]byte, error) {
	if !b.begin() {
		return nil, errClosing
	}
	defer b.running.Done()
	env, err := wirefmt.ParseEnvelope(payload, b.cfg.MaxMessage)
	if err == nil {
		err = b.checkReliable(&env)
	}
	if err == nil && env.From != from {
		err = fmt.Errorf("the message claims to be from %q", env.From)
	}
	if err != nil {
		b.reportInvalid("reliable broadcast", from, err)
		return nil, malformed("reliable broadcast rejected: %v", err)
	}

	if !b.mayAccept(ctx, from, env.Topic) {
		return nil, errForbidden
	}
	if !b.isInOrder(ctx, &env) {
		b.dropped(b.message(env), errOvertaken)
		return nil, errOvertaken
	}

	out, first := b.claim(keyOf(&env))
	if first {
		b.handleOrQueue(&job{msg: b.message(env), ctx: ctx, out: out})
	}
	select {
	case <-out.done: // avoids ctx.Done, which may have to create a timer
		return nil, out.err
	default:
	}
	select {
	case <-out.done:
	case <-ctx.Done():
		b.abort(out, keyOf(&env), errNotBegun)
		select {
		case <-out.done: // prefer a known result to the timeout
		default:
			return nil, context.Cause(ctx)
		}
	}
	return nil, out.err
}

func (b *Broadcaster) handleOrQueue(j *job) {
	if b.queue.tryTake(j) {
		b.handle(j)
	} else if err := b.queue.offer(j); err != nil {
		b.refuse(j, err)
	}
}

func (b *Broadcaster) checkReliable(env *wirefmt.Envelope) error {
	switch {
	case env.Kind != codec.KindBroadcast:
		return fmt.Errorf("a %v is not a broadcast", env.Kind)
	case len(env.Body) > b.cfg.MaxMessage:
		return &codec.LimitError{What: "body", Size: len(env.Body), Limit: b.cfg.MaxMessage}
	case env.ID.Instance() == b.inst && env.From != b.self: // a node sends to itself only with the To method
		return fmt.Errorf("message %v carries this node's own instance ID", env.ID)
	}
	return checkBroadcastFields(env)
}

func (b *Broadcaster) message(env wirefmt.Envelope) Message {
	return Message{ID: env.ID, From: env.From, Topic: env.Topic, Body: env.Body, Headers: env.Headers, Proven: b.identity != nil, Reliable: true}
}

func (m *Message) key() key { return key{m.From, m.ID} }

// claim returns the outcome for a message, creating it if the message is new. If first is true, the caller must queue
// or abort the message. Duplicates share the outcome, so a message reaches the handler at most once.
func (b *Broadcaster) claim(id key) (out *outcome, first bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if out, ok := b.answered.get(id); ok {
		b.count(&b.stats.ReliableDuplicates, 1)
		return out, false
	}
	out = &outcome{done: make(chan struct{})}
	b.answered.put(id, out)
	b.count(&b.stats.ReliableReceived, 1)
	return out, true
}

// tryBegin marks j as started, and returns false if it has expired or was aborted. After it returns true, only the
// caller may finish j.
func (b *Broadcaster) tryBegin(j *job) bool {
	if j.out == nil {
		return true
	}
	if j.ctx != nil && j.ctx.Err() != nil {
		b.abort(j.out, j.msg.key(), errNotBegun)
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	ended := j.out.begun
	j.out.begun = true
	return !ended
}

// abort fails a message with err, and forgets its ID so that the sender can retry. It does nothing if the handler has
// started or the message was already aborted.
func (b *Broadcaster) abort(out *outcome, id key, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if out.begun {
		return
	}
	switch err {
	case errBusy:
		b.count(&b.stats.Busy, 1)
	case errNotBegun:
		b.count(&b.stats.Expired, 1)
	}
	out.begun = true // prevents the handler from starting
	b.answered.forget(id)
	out.err = err
	close(out.done)
}

// refuse aborts a message that is not in the queue. If no sender waits for the result, the message counts as dropped.
func (b *Broadcaster) refuse(j *job, err error) {
	if j.out != nil {
		b.abort(j.out, j.msg.key(), err)
	}
	if j.ctx == nil {
		b.dropped(j.msg, err)
		b.queue.advanceNotice(j)
	}
}
