package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// A connection is one registration of a Listener with the agent. It lasts at most as long as the client's session.
type connection struct {
	*Listener
	stream *agentconn.Stream
	ctx    context.Context // canceled to end the registration
	hangUp context.CancelFunc

	registered chan struct{}
	helpers    sync.WaitGroup // goroutines that exit when ctx is canceled
}

// connect registers the listener, and handles the agent's frames until the registration ends. It returns nil if the
// listener was asked to stop.
func (l *Listener) connect(started func()) error {
	request, ok := l.nextRequest()
	if !ok {
		return nil
	}
	stream, err := l.client.link.OpenStream(l.draining, request)
	if err != nil {
		return err
	}
	c := &connection{Listener: l, stream: stream, registered: make(chan struct{})}
	c.ctx, c.hangUp = context.WithCancel(context.Background())
	defer c.close()
	c.helpers.Go(c.relayStop)
	stream.OnMessage(c.dispatch)
	for {
		f, err := stream.Next(c.ctx, 0)
		switch {
		case err != nil && c.ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		case f.Type == frame.TypeAttached:
			started()
		case f.Error != nil && (f.Type == frame.TypeEnd || !await.IsClosed(c.registered)):
			return agentconn.FaultIn(f)
		case f.Type == frame.TypeEnd && l.draining.Err() == nil:
			return api.Stopping("", nil) // the agent closed the listener without being asked to
		case f.Type == frame.TypeEnd:
			return nil
		}
		c.dispatch(f)
	}
}

// nextRequest returns the frame that registers the listener, or false if the listener stops. To keep the queue bounded
// across reconnects, it first waits until the previous connection's queued messages have started.
func (l *Listener) nextRequest() (*frame.FromClient, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	hasStarted := func() bool { return !slices.ContainsFunc(l.queue, (*task).isMessage) }
	if !l.changed.Await(&l.mu, l.draining.Done(), nil, hasStarted) {
		return nil, false
	}
	request := &frame.FromClient{Type: frame.TypeSubscribe, Listener: l.opts}
	if !l.opts.Answer {
		request.Listener.Slots = 0
	}
	if !l.isSubscription {
		request.Type, request.Listener.Resume = frame.TypeListen, l.jobs.secret
		if await.IsClosed(l.attached) {
			request.Listener.Held = l.jobs.held(l.opts.Slots)
		}
	}
	return request, true
}

// close ends the registration. Answers to its messages can no longer reach the agent, so it cancels the running sends
// and requests. Stored messages that have not started are dropped, and their outboxes redeliver them.
func (c *connection) close() {
	c.hangUp()
	c.helpers.Wait()
	c.stream.Close()

	c.mu.Lock()
	defer c.mu.Unlock()
	c.dequeueLocked(func(t *task) bool {
		t.conn = nil
		return t.isAwaited() || t.kind == markTask
	})
	for _, t := range c.running {
		t.conn = nil
		if t.isAwaited() && t.message.Kind != api.KindOutbox {
			t.cancel(errors.New(reasonDisconnected))
		}
	}
}

const reasonDisconnected = "the connection to the agent was closed"

func (c *connection) relayStop() {
	defer c.hangUp()
	if !c.reached(c.draining) {
		return
	}
	// Messages may already be in transit, so give a pending registration a moment to complete.
	select {
	case <-c.registered:
	case <-time.After(declineTime):
	case <-c.aborting.Done():
	case <-c.ctx.Done():
	}
	if !await.IsClosed(c.registered) {
		return
	}
	c.stream.Send(&frame.FromClient{Type: frame.TypeDrain})
	if c.reached(c.aborting) {
		c.stream.Send(&frame.FromClient{Type: frame.TypeDrain, Answer: api.Answer{Verdict: api.Declined}})
		await.Sleep(c.ctx, declineTime)
	}
}

func (c *connection) reached(stage context.Context) bool {
	select {
	case <-stage.Done():
		return true
	case <-c.ctx.Done():
		return false
	}
}

// answer must be called with c.mu held.
func (c *connection) answer(seq uint64, a api.Answer) {
	isLast := len(c.running)+len(c.queue) == 0
	c.stream.SendAlone(&frame.FromClient{Type: frame.TypeAnswer, Seq: seq, Answer: a, Body: a.Reply}, isLast)
}

func (c *connection) dispatch(f *frame.FromAgent) {
	warning := f.Warning
	switch f.Type {
	case frame.TypeAttached:
		close(c.registered)
		if await.IsClosed(c.attached) {
			c.lagged(0)
			c.helpers.Go(c.awaitOrphans)
		} else {
			close(c.attached)
		}
	case frame.TypeMessage:
		c.enqueue(c.newTask(f))
	case frame.TypeLagged:
		c.lagged(f.Lost)
	case frame.TypeMark: // an agent that is shutting down asks whether the earlier messages have been handled
		c.enqueue(&task{kind: markTask, conn: c, seq: f.Seq})
	case frame.TypeCancel:
		c.cancel(f.Seq, cmp.Or(f.Reason, "the sender has stopped waiting"))
	case frame.TypeFault: // the agent has rejected an answer
		warning = agentconn.FaultIn(f).Message
	}
	if warning != "" {
		c.log.Warn("the Parley agent reports a problem with the listener", "warning", warning)
	}
}

func (c *connection) newTask(f *frame.FromAgent) *task {
	in := &f.Message
	t := taskPool.Get().(*task)
	t.conn, t.seq, t.lane, t.expires = c, f.Seq, in.Lane, in.Expires
	t.wantsReply = in.Kind == api.KindRequest || in.WantsResult
	t.message = Message{
		ID: in.ID, Kind: in.Kind, From: in.From, Proven: in.Proven, Topic: in.Topic, Group: in.Group,
		Headers: in.Headers.Map(), Body: in.Body, JobID: in.JobID, Attempt: in.Attempt,
	}
	if in.ID == "" { // the agent assigns no IDs for a streaming subscription
		t.message.ID = c.nextMessageID()
	}
	if c.isSubscription {
		return t
	}
	if f.TimeoutMillis > 0 && f.TimeoutMillis <= uint64(c.handlerTimeout().Milliseconds()) {
		t.deadline = time.Now().Add(time.Duration(f.TimeoutMillis) * time.Millisecond)
	}
	if t.lane == 0 {
		t.startTimeout(c.handlerTimeout())
	}
	return t
}

func (c *connection) enqueue(t *task) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t.message.Kind != api.KindOutbox || !c.jobs.resume(t) {
		c.enqueueLocked(t)
	}
}

func (c *connection) lagged(missed int) {
	switch {
	case c.onLagged != nil || c.aborting.Err() != nil:
		c.enqueue(&task{kind: gapTask, missed: missed})
	case missed == 0:
		c.log.Warn("a Parley listener may have missed messages while it was disconnected")
	default:
		c.log.Warn("a Parley listener has missed messages", "missed", missed)
	}
}

func (c *connection) cancel(seq uint64, reason string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	matches := func(t *task) bool { return t.conn == c && t.seq == seq }
	running, queued := slices.IndexFunc(c.running, matches), slices.IndexFunc(c.queue, matches)
	switch {
	case running >= 0:
		c.running[running].stop(errors.New(reason))
		c.leaveLaneLocked(c.running[running])
		c.startWorkerLocked()
	case queued >= 0 && c.isAboutToStartLocked(queued):
		c.queue[queued].earlyStop = errors.New(reason)
	case queued >= 0:
		c.queue[queued].answer(api.Answer{Verdict: api.NotNow, Err: "it was canceled before its handler started"})
		c.dequeueLocked(matches)
	}
}
