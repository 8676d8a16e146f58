package unicast

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// Shutdown shuts the Messenger down gracefully, in these steps:
//
//  1. It rejects new streams, sends and requests with [ErrClosing], which makes their senders wait up to
//     Config.RestartWait for this node to restart. It withdraws the endpoint for pushes, but keeps handling pushes
//     that peers have already written during all the following steps.
//  2. It waits for open streams until shortly before the deadline of ctx, and aborts idle ones (see [Stream]).
//     It also waits for the handlers of outbox messages, whose senders still need the results. It then withdraws
//     [ServiceRep].
//  3. It waits for calls in flight and for running handlers.
//  4. It waits for peers to disconnect, for up to two seconds or half of the remaining time. This lets their
//     calls be rejected and retried, instead of being interrupted with the outcome Unknown.
//  5. It waits for received pushes to be handled, writes queued pushes, and closes. Pushes that pass through a
//     home or relay must first be acknowledged by their receiver.
//
// As long as any handler is running, this node can still make calls and open streams, so that handlers can
// finish. Such a stream receives at most 64 KiB per round trip.
// When no handler is running, calls fail with [ErrClosed], as does a push to this node itself at the end of
// step 5.
//
// Call Shutdown before the node leaves the cluster, because streams and handlers need their peers. Shutdown
// may use all the time in ctx, so reserve separate time for leaving.
//
// Shutdown returns nil if no work was interrupted or lost, or if the Messenger was already closed. If ctx is
// done first, the remaining work is aborted as by Close, and the error is a [*ShutdownError] that counts that
// work and wraps the cause of ctx. The count of received pushes includes those still waiting on their
// connections, and the error notes any connection that could not be read to the end. Pushes that were lost
// with their connection or node are reported as [ErrPushesLost], with a byte count that includes envelopes.
func (m *Messenger) Shutdown(ctx context.Context) error {
	return m.shutdown(ctx, wiring.ShutdownPlan{CountTime: 30 * time.Millisecond})
}

func (m *Messenger) shutdown(ctx context.Context, plan wiring.ShutdownPlan) error {
	var left undrained
	before := m.counters.losses.sum()
	unconfirmedBefore := m.pool.Counters.Unconfirmed.Load()
	if plan.Drained != nil {
		// The Messenger is shutting down together with the node's other components, which still need it.
		m.lingering.otherParts.Store(&plan)
	}
	m.pool.BeginShutdown()
	m.calls.Close()
	m.handlers.Close()
	m.groups.stopServing()

	// Drain pushes concurrently, so that a blocked step cannot use up their time.
	var pulled wiring.Unhandled
	var pulling sync.WaitGroup
	pulling.Go(func() {
		m.withdrawAllButCalls()
		pulled = m.shutdownPullers(ctx, plan.CountTime)
		m.hasPulled.Store(true)
	})

	// The Lingerer and the streams must drain before withdraw, because peers still need to reach this node.
	var lingering sync.WaitGroup
	lingering.Go(func() { left.stopped = m.lingering.drain(ctx, m.ctx.Done()) })
	left.streams = m.streams.drain(ctx, false)
	lingering.Wait()
	m.withdraw()

	left.calls = m.calls.Wait(ctx)
	left.handlers = m.handlers.Wait(ctx)
	waiting, _ := m.accepted.queued() // left.handlers includes these queued messages
	m.pool.RetireAll(peer.Calls)      // a peer that is also shutting down waits for these connections to close
	if rep := m.listeners[ServiceRep]; rep != nil {
		friend.Of(rep).LetGo(ctx)
	}
	left.replies = m.shutdownRepliers(ctx) - max(left.handlers-waiting, 0)
	pulling.Wait()
	m.handedOff.wait(ctx)

	// From here on, only work that handlers have created remains.
	m.loopback.pushing.Close()
	if n := m.loopback.pushing.Wait(ctx); n > 0 {
		// ctx was done before this node's pushes to itself were handled.
		left.pushes, left.bytes = m.loopback.pushes.queued()
		left.handlers += min(max(n-left.pushes, 0), 1) // at most one of their handlers is running
	}
	m.lateHandlers.Close()
	left.handlers += m.lateHandlers.Wait(ctx)
	// Wait for the Prolong calls again, because the late handlers may have made more. Any unfinished work is counted
	// with the calls below.
	m.handedOff.prolonged.Wait(ctx)
	left.received = pulled.Messages + m.handedOff.pushes.Wait(ctx)
	left.unread = pulled.Unread
	left.accepted, _ = m.accepted.queued()
	left.handlers = max(left.handlers-left.accepted, 0)
	left.accepted += m.handedOff.accepted.Wait(ctx)
	left.streams += m.streams.drain(ctx, true)
	m.holds.Close()
	left.calls += m.holds.Wait(ctx)
	m.lateCalls.Close()
	left.calls += m.lateCalls.Wait(ctx)
	m.pool.Drain(ctx)
	m.pool.Close()
	lost := m.counters.losses.sum()
	left.pushes += int(lost.messages() - before.messages())
	left.bytes += int(lost.Bytes - before.Bytes)
	left.unconfirmed = int(m.pool.Counters.Unconfirmed.Load() - unconfirmedBefore)

	m.startClose()
	select {
	case <-m.done:
	case <-ctx.Done():
		// A handler is ignoring its context, or the deadline had already passed. Closing continues in the background.
	}
	return left.err(ctx)
}

// enterCall admits an outgoing call and returns the gate that the caller must leave, or nil if the call is rejected.
// During Shutdown, handlers may still make calls. Their calls cannot be told apart from others, so all calls are
// admitted as long as any handler is running.
func (m *Messenger) enterCall() *wait.Gate {
	switch {
	case m.calls.Enter():
		return &m.calls
	case (m.handlerRuns() || m.holds.Count() > 0) && m.lateCalls.Enter():
		return &m.lateCalls
	}
	return nil
}

func (m *Messenger) handlerRuns() bool {
	return m.handlers.Count() > 0 || m.handling.Load()+m.streams.handling.Load() > 0 || m.handedOff.open() > 0 || m.lingering.isRunning()
}

// isIdle checks the counters in the order in which a message passes through them, so that it cannot miss a message that
// moves between two.
func (m *Messenger) isIdle() bool {
	if l := m.lingering.lingerer.Load(); l != nil && (*l).Running() {
		return false
	}
	return m.hasPulled.Load() && m.streams.handling.Load() == 0 &&
		m.handlers.Count()+m.loopback.pushing.Count()+m.lateHandlers.Count()+m.handedOff.open() == 0
}

func (m *Messenger) prolong() (end func()) {
	if !m.calls.IsClosed() || !m.handlerRuns() {
		return nil
	}
	m.handedOff.prolonged.Add()
	return m.handedOff.prolonged.Remove
}

// enterHandler admits an incoming message and returns the gate that the caller must leave, or nil if the message is
// rejected. During Shutdown, it admits only messages from this node (in is nil), because enterCall has already
// admitted their calls.
func (m *Messenger) enterHandler(in *sp.Inbound) *wait.Gate {
	switch {
	case m.handlers.Enter():
		return &m.handlers
	case in == nil && m.lateHandlers.Enter():
		return &m.lateHandlers
	}
	return nil
}

// shutdownRepliers gracefully closes the endpoints for calls, and returns the number of calls that were still
// unanswered when ctx was done.
func (m *Messenger) shutdownRepliers(ctx context.Context) int {
	var unanswered atomic.Int64
	m.eachListener([]string{ServiceRep, ServicePlainRep}, func(e *sp.Socket) {
		cut, cancel := context.WithCancel(context.Background())
		defer cancel()
		defer context.AfterFunc(ctx, func() {
			unanswered.Add(int64(e.Stats().Handling)) // count them before cancel makes the socket drop them
			cancel()
		})()
		_ = e.Shutdown(cut)
	})
	return int(unanswered.Load())
}

// shutdownPullers gracefully closes the endpoints for pushes. It handles their backlog until ctx is done, and then
// spends up to countTime counting the rest.
func (m *Messenger) shutdownPullers(ctx context.Context, countTime time.Duration) (all wiring.Unhandled) {
	var mu sync.Mutex
	m.eachListener([]string{ServicePull, ServicePlainPull}, func(e *sp.Socket) {
		left := friend.Of(e).DrainPuller(ctx, countTime)
		mu.Lock()
		defer mu.Unlock()
		all.Messages += left.Messages
		all.Unread += left.Unread
	})
	return all
}

// Close stops the Messenger immediately. It withdraws the endpoints, closes all connections, cancels the
// contexts of running handlers and waits for them to return. Use [Messenger.Shutdown] for a graceful shutdown.
//
// Calls in flight return [ErrClosed] with an accurate Outcome. Pushes that have not been written are lost, and
// are counted and logged. The error from a canceled handler is not reported to its sender. Close is safe to
// call more than once, and always returns nil.
func (m *Messenger) Close() error {
	m.startClose()
	select {
	case <-m.done:
	case <-time.After(slowClose):
		m.log.Warn("shutdown is still waiting for handlers; a handler must return when its context is canceled, and must not call Close")
		<-m.done
	}
	return nil
}

const slowClose = 5 * time.Second

// startClose closes the Messenger in a separate goroutine, so that Shutdown need not wait for handlers that ignore
// their context. m.done is closed when it has finished.
func (m *Messenger) startClose() {
	m.closing.Do(func() {
		m.calls.Close()
		m.handlers.Close()
		m.holds.Close()
		m.lateCalls.Close()
		m.lateHandlers.Close()
		m.lingering.calls.Close()
		m.loopback.pushing.Close()
		m.cancel(ErrClosed)
		m.tasks.Close()
		go func() {
			defer close(m.done)
			for _, leave := range m.leavePaths {
				leave()
			}
			var wg sync.WaitGroup
			wg.Go(m.withdraw)
			wg.Go(m.pool.Close)
			for _, e := range m.listeners {
				wg.Go(func() { e.Close() })
			}
			wg.Wait()
			m.tasks.Wait()
			m.handedOff.byTopic.Wait()
			m.pool.FlushLog()
		}()
	})
}

// lingering tracks the work that a Messenger still serves during its shutdown: calls for the Lingerer (the outbox's
// receiving side), and calls for the node's other components while they drain.
type lingering struct {
	lingerer   atomic.Pointer[wiring.Lingerer]
	otherParts atomic.Pointer[wiring.ShutdownPlan] // set while the other components are draining
	calls      wait.Gate                           // calls to the topics that are still served
}

// enter admits a call during shutdown if its topic is still served. It returns the gate that the caller must leave,
// or nil.
func (x *lingering) enter(topic string) *wait.Gate {
	if x.serves(topic) && x.calls.Enter() {
		return &x.calls
	}
	return nil
}

func (x *lingering) serves(topic string) bool {
	if plan := x.otherParts.Load(); plan != nil && plan.Topic == topic {
		return true
	}
	l := x.lingerer.Load()
	return l != nil && slices.Contains((*l).Topics(), topic)
}

func (x *lingering) isRunning() bool {
	l := x.lingerer.Load()
	return l != nil && (*l).Running() || x.otherParts.Load() != nil
}

// drain drains the Lingerer and waits for the node's other components. It returns the number of handlers that the
// Lingerer interrupted.
func (x *lingering) drain(ctx context.Context, closed <-chan struct{}) (interrupted int) {
	if l := x.lingerer.Load(); l != nil {
		interrupted = (*l).Drain(ctx)
	}
	if plan := x.otherParts.Load(); plan != nil {
		select {
		case <-plan.Drained: // no ctx case is needed, because the components use the same ctx
		case <-closed:
		}
		x.otherParts.Store(nil)
	}
	x.calls.Close()
	x.calls.Wait(ctx)
	return interrupted
}

// undrained counts the work that a Shutdown could not finish.
type undrained struct {
	calls, handlers, received, replies int
	accepted                           int // Accepted messages that were still queued
	streams                            int
	stopped                            int // handlers that the Lingerer interrupted
	pushes, bytes                      int // outgoing pushes that were not written
	unconfirmed                        int // pushes sent through a home or relay and not confirmed by their receiver
	unread                             int // connections that closed before their pushes were read
}

func (l *undrained) err(ctx context.Context) error {
	var parts []string
	add := func(n int, one, many string) {
		switch {
		case n == 1:
			parts = append(parts, "1 "+one)
		case n > 1:
			parts = append(parts, fmt.Sprintf("%d %s", n, many))
		}
	}
	unwritten := fmt.Sprintf(" (%d bytes) not written", l.bytes)
	add(l.calls, "call in flight", "calls in flight")
	add(l.handlers+l.stopped, "handler running", "handlers running")
	add(l.streams, "stream unfinished", "streams unfinished")
	add(l.received, "received push not handled", "received pushes not handled")
	add(l.unread, "connection with unread pushes", "connections with unread pushes")
	add(l.accepted, "accepted message not handled", "accepted messages not handled")
	add(l.replies, "reply not written", "replies not written")
	add(l.pushes, "push"+unwritten, "pushes"+unwritten)
	add(l.unconfirmed, "push not confirmed by its receiver", "pushes not confirmed by their receiver")

	cause := ErrPushesLost
	switch {
	case len(parts) == 0:
		return nil
	case ctx.Err() != nil:
		cause = await.Cause(ctx)
	case l.stopped > 0: // the Lingerer interrupts its handlers shortly before the deadline
		cause = context.DeadlineExceeded
	case l.pushes+l.unconfirmed+l.unread == 0:
		cause = ErrClosed // Close was called concurrently
	}
	return &ShutdownError{
		Handlers: l.handlers + l.stopped, Lost: l.received+l.accepted+l.unread+l.pushes+l.unconfirmed > 0,
		Err: &wiring.UnfinishedError{Work: strings.Join(parts, ", "), Cause: cause},
	}
}

// ShutdownError reports the work that [Messenger.Shutdown] could not finish.
type ShutdownError struct {
	Handlers int   // running handlers that were interrupted
	Lost     bool  // the unfinished work includes pushes or Accepted messages, whose senders received no error
	Err      error // lists all unfinished work, and wraps the cause
}

func (e *ShutdownError) Error() string { return "unicast: shutdown: " + e.Err.Error() }
func (e *ShutdownError) Unwrap() error { return e.Err }

// Hold registers an operation that consists of several calls, so that a graceful shutdown does not interrupt
// it. Until release is called, Shutdown waits and the Messenger keeps accepting calls. ok is false if the
// Messenger no longer accepts new work.
func (a messengerAPI) Hold() (release func(), ok bool) {
	m := a.Messenger
	if m.calls.IsClosed() && !m.handlerRuns() || !m.holds.Enter() {
		return nil, false
	}
	return func() { m.holds.Leave() }, true
}

// Linger registers l, which Shutdown drains before it withdraws the Messenger's endpoints. Passing nil removes
// the registration.
func (a messengerAPI) Linger(l wiring.Lingerer) {
	if l == nil {
		a.lingering.lingerer.Store(nil)
	} else {
		a.lingering.lingerer.Store(&l)
	}
}
