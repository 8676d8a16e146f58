package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
)

// connection is one session of a Listener with the agent.
//
// It has no queue. One goroutine reads the agent's events, and waits for a free slot before it starts each handler.
// The agent sends an answering listener no more messages than it has slots, so the reader normally stays free to
// receive cancellations. A streaming subscription blocks the reader instead, and its backlog waits in the agent.
type connection struct {
	*Listener
	receiver *agentconn.Receiver
	ctx      context.Context // canceled to close the connection
	hangUp   context.CancelFunc

	id         string        // of the listener at the agent; valid after registered
	registered chan struct{} // closed when the agent has registered the listener

	mu       sync.Mutex
	inFlight map[uint64]delivery // by sequence number
}

// delivery is a message that the agent expects an answer for.
type delivery struct {
	id     string
	cancel context.CancelCauseFunc

	// isAwaited reports whether a sender or an outbox waits for the answer. If not, nobody would resend the message,
	// so its handler continues when the connection is lost.
	isAwaited bool
}

func newConnection(l *Listener) *connection {
	c := &connection{Listener: l, receiver: l.client.agent.Receiver(), registered: make(chan struct{}), inFlight: make(map[uint64]delivery)}
	c.ctx, c.hangUp = context.WithCancel(context.Background())
	return c
}

// serve handles the agent's events until the connection ends. It returns nil if the listener was asked to stop.
func (c *connection) serve(started func()) error {
	var stopper sync.WaitGroup
	stopper.Go(c.relayStop)
	defer stopper.Wait()
	defer c.cancelAwaited()
	defer c.hangUp()

	events := c.receiver.Listen
	if c.isSubscription {
		events = c.receiver.Subscribe
	}
	for ev, err := range events(c.ctx, c.opts) {
		if err != nil {
			return err
		}
		if ev.Type == api.ListenerAttached {
			started()
		}
		c.dispatch(ev)
	}
	if c.draining.Err() == nil {
		return api.Stopping("", nil) // the agent has ended the listener without being asked
	}
	return nil
}

// relayStop tells the agent about each stage of stopping. It returns when the connection is closed.
func (c *connection) relayStop() {
	defer c.hangUp()
	if !c.reached(c.draining) {
		return
	}
	// Messages may already be on their way, so a registration that is in progress gets a moment to complete.
	select {
	case <-c.registered:
	case <-time.After(declineTime):
	case <-c.aborting.Done():
	case <-c.ctx.Done():
	}
	if !await.IsClosed(c.registered) {
		return
	}
	c.answer(api.SeqDrain, api.Answer{})
	if c.reached(c.aborting) {
		c.answer(api.SeqDrain, api.Answer{Verdict: api.Declined})
		await.Sleep(c.ctx, declineTime)
	}
}

// reached waits for a stage of stopping, and reports false if the connection is closed first.
func (c *connection) reached(stage context.Context) bool {
	select {
	case <-stage.Done():
		return true
	case <-c.ctx.Done():
		return false
	}
}

// answer needs no error handling, because a broken connection also ends the events.
func (c *connection) answer(seq uint64, a api.Answer) { _ = c.receiver.Answer(c.ctx, c.id, seq, a) }

func (c *connection) dispatch(ev api.ListenerEvent) {
	if ev.Warning != "" {
		c.log.Warn("the Parley agent reports a problem with the listener", "warning", ev.Warning)
	}
	switch ev.Type {
	case api.ListenerAttached:
		c.id = ev.ListenerID
		close(c.registered)
		if await.IsClosed(c.attached) {
			c.lagged(0)
		} else {
			close(c.attached)
		}
	case api.ListenerMessage:
		c.start(ev.Seq, ev.Message)
	case api.ListenerLagged:
		c.lagged(ev.Lost)
	case api.ListenerMark: // an agent that is shutting down asks whether the earlier messages have been handled
		if c.acquireSlot() {
			<-c.slots
		}
		c.answer(ev.Seq, api.Answer{})
	case api.ListenerCancel:
		c.mu.Lock()
		d, ok := c.inFlight[ev.Seq]
		c.mu.Unlock()
		if ok && isTimeout(ev.Reason) {
			c.log.Warn("a Parley handler timed out", "id", d.id, "reason", ev.Reason)
		}
		if ok {
			d.cancel(errors.New(cmp.Or(ev.Reason, "the sender has stopped waiting")))
		}
	}
}

// acquireSlot waits for a free slot. It reports false if the listener is aborted.
func (c *connection) acquireSlot() bool {
	if c.aborting.Err() != nil {
		return false
	}
	select {
	case c.slots <- struct{}{}:
		return true
	case <-c.aborting.Done():
		return false
	}
}

func (c *connection) lagged(missed int) {
	switch {
	case c.aborting.Err() != nil:
		c.dropped.Add(int64(missed))
	case c.onLagged == nil && missed == 0:
		c.log.Warn("a Parley listener may have missed messages while it was disconnected")
	case c.onLagged == nil:
		c.log.Warn("a Parley listener has missed messages", "missed", missed)
	case c.acquireSlot():
		defer func() { <-c.slots }()
		defer func() { _ = c.panicError(recover()) }()
		c.onLagged(missed)
	default:
		c.dropped.Add(int64(missed))
	}
}

// start runs the handler for a message once a slot is free. seq is 0 if the agent expects no answer.
func (c *connection) start(seq uint64, in *api.Message) {
	if in.Kind == api.KindOutbox && c.active.isRunning(in.ID) { // the agent does not know that after a reconnect
		c.answer(seq, api.Answer{Verdict: api.NotNow, Err: "its worker is still running an earlier attempt"})
		return
	}
	if !c.acquireSlot() {
		c.dropped.Add(1)
		if seq != 0 {
			c.answer(seq, api.Answer{Verdict: api.Declined, Err: "the listener was stopped"})
		}
		return
	}
	m := Message{
		ID: in.ID, Kind: in.Kind, From: in.From, Proven: in.Proven, Topic: in.Topic, Group: in.Group,
		Headers: in.Headers.Map(), Body: in.Body, JobID: in.JobID, Attempt: in.Attempt,
	}
	if !c.opts.Answer {
		m.Body = bytes.Clone(m.Body) // the receiver reuses the buffer of a streaming subscription
	}
	wantsReply := in.Kind == api.KindRequest || in.WantsResult
	isAwaited := in.Kind == api.KindSend || in.Kind == api.KindRequest || in.Kind == api.KindOutbox
	ctx, cancel := context.WithCancelCause(c.handling)
	if seq != 0 {
		c.mu.Lock()
		c.inFlight[seq] = delivery{m.ID, cancel, isAwaited}
		c.mu.Unlock()
	}
	c.running.Add(1)
	call := c.beginCall(&m)
	go func() {
		defer call.release()
		var reply []byte
		err := errors.New("the handler exited its goroutine")
		defer func() { // also runs after a panic or runtime.Goexit
			defer func() { <-c.slots }()
			panicked := c.panicError(recover())
			if panicked == nil && err != nil && !isAwaited && ctx.Err() == nil {
				c.log.Warn("a Parley handler failed", "topic", m.Topic, "from", m.From, "err", err)
			}
			cancel(nil)
			c.running.Add(-1)
			call.returned()
			if !wantsReply {
				reply = nil
			}
			c.finish(seq, answerFor(reply, cmp.Or(panicked, err)))
		}()
		reply, err = c.handler(ctx, m)
	}()
}

func (c *connection) finish(seq uint64, a api.Answer) {
	if seq == 0 {
		return
	}
	c.mu.Lock()
	delete(c.inFlight, seq)
	c.mu.Unlock()
	if a.Err != "" && c.opts.Answer && c.handling.Err() != nil {
		return // the abort has caused the error, and the agent must not count it as the handler's failure
	}
	c.answer(seq, a)
}

// panicError logs the result of recover and returns it as an error. It returns nil if there was no panic.
func (c *connection) panicError(recovered any) error {
	if recovered == nil {
		return nil
	}
	c.log.Error("a Parley handler panicked", "panic", recovered, "stack", string(debug.Stack()))
	return fmt.Errorf("the handler panicked: %v", recovered)
}

// cancelAwaited cancels the handlers whose answers can no longer reach their senders.
func (c *connection) cancelAwaited() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range c.inFlight {
		if d.isAwaited {
			d.cancel(errors.New("the connection to the agent was closed"))
		}
	}
}

// answerFor converts the results of a handler.
func answerFor(reply []byte, err error) api.Answer {
	if err == nil {
		// The agent decides what an oversized reply means for each kind of message. One extra byte is enough for that.
		return api.Answer{Reply: reply[:min(len(reply), api.MaxMessage+1)]}
	}
	text := cmp.Or(fmt.Sprint(err), "the handler failed") // unlike err.Error, Sprint survives a nil pointer in err
	a := api.Answer{Err: strings.ToValidUTF8(text[:min(len(text), api.MaxReason)], "\uFFFD")}
	switch {
	case errors.Is(err, ErrNever):
		a.Verdict = api.Never
	case errors.Is(err, ErrNotNow):
		a.Verdict = api.NotNow
		delay, _ := errors.AsType[notNowError](err)
		a.Delay = min(max(time.Duration(delay), 0), api.MaxDelay)
	}
	return a
}
