package unicast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// Shutdown ends the Messenger gracefully:
//
//  1. It rejects new streams, sends and requests. Their senders get [ErrClosing], on which
//     they wait up to Config.RestartWait for this node's next instance.
//  2. It waits for open streams, for up to half of ctx's time, and aborts the idle ones (see [Stream]). Then it
//     withdraws the endpoints. [ServiceRep] stays until the handlers of messages from outboxes have ended, since
//     their senders ask for the results.
//  3. It waits for calls in flight and for running handlers.
//  4. It waits for peers to disconnect, for up to two seconds or half of the remaining time.
//     A call that is cut off would be Unknown, while a rejected one can be retried.
//  5. It handles the received pushes, writes the queued ones, and closes.
//
// While any handler runs, this node can still call and open streams, so that handlers can finish.
// Otherwise those fail with [ErrClosed]. So does, at the end of step 5, a push to this node itself.
// Such a stream receives 64 KiB per round trip, and needs a peer newer than the first release.
//
// Call Shutdown before the node leaves the cluster, since streams and handlers need their peers.
// Keep part of the time for leaving: Shutdown may use all of ctx.
//
// When ctx ends, the rest is cut off as by Close; the error is a [*ShutdownError], which counts it and
// wraps the cause of ctx.
// Pushes lost with their connection or node give [ErrPushesLost]; their bytes include envelopes.
// So do incoming pushes that a slow handler leaves unread for a second of step 5.
// nil means that nothing was left or lost, or that the Messenger was already closed.
func (m *Messenger) Shutdown(ctx context.Context) error {
	var left leftover
	before := m.counters.losses.sum()
	m.pool.BeginShutdown()
	m.calls.Shut()
	m.handlers.Shut()
	m.groups.stopServing()
	// These two come first, since peers must find this node for them.
	var lingering sync.WaitGroup
	lingering.Go(func() { left.stopped = m.drainLingerer(ctx) })
	left.streams = m.streams.drain(ctx, false)
	if m.lingererRuns() {
		m.withdrawAllButCalls()
	}
	lingering.Wait()
	m.withdraw()
	var relayed sync.WaitGroup
	relayed.Go(func() { m.pool.DrainPushSplices(ctx) })

	left.calls = m.calls.Wait(ctx)
	left.handlers = m.handlers.Wait(ctx)
	m.pool.RetireAll(peer.Calls) // a peer that also shuts down waits for that
	if rep := m.listeners[ServiceRep]; rep != nil {
		rep.LetGo(ctx)
	}
	relayed.Wait()
	m.pool.CloseSplices()
	// Replies may not have been written yet, and received pushes are still being handled.
	m.shutdownListeners(ctx, &left)
	m.handedOff.wait(ctx)

	// Only the work that handlers have made remains.
	m.own.pushing.Shut()
	if n := m.own.pushing.Wait(ctx); n > 0 {
		left.pushes, left.bytes = m.own.pushes.queued()
		left.handlers += min(max(n-left.pushes, 0), 1) // one at a time
	}
	m.lateHandlers.Shut()
	left.handlers += m.lateHandlers.Wait(ctx)
	left.received += m.handedOff.pushes.Wait(ctx)
	left.handlers += m.handedOff.accepted.Wait(ctx)
	left.streams += m.streams.drain(ctx, true)
	m.holds.Shut()
	left.calls += m.holds.Wait(ctx)
	m.lateCalls.Shut()
	left.calls += m.lateCalls.Wait(ctx)
	m.pool.Drain(ctx)
	m.pool.Close()
	lost := m.counters.losses.sum()
	left.pushes += int(lost.messages() - before.messages())
	left.bytes += int(lost.Bytes - before.Bytes)

	m.startClose()
	select {
	case <-m.done:
	case <-ctx.Done():
	}
	return left.err(ctx)
}

// enterCall admits a call and returns the gate to leave, or nil.
// During Shutdown it admits calls as long as a handler runs. Their contexts cannot tell
// whether they are that handler's, since it may use any context.
func (m *Messenger) enterCall() *wait.Gate {
	switch {
	case m.calls.Enter():
		return &m.calls
	case (m.handlerRuns() || m.holds.Count() > 0) && m.lateCalls.Enter():
		return &m.lateCalls
	}
	return nil
}

// Hold admits work that takes several calls, as one call would be admitted. Until release, Shutdown
// waits and calls succeed. ok is false if the Messenger accepts no further work.
//
// Deprecated:
// It is for Parley's own packages. Finish your calls before [Messenger.Shutdown], as the function given to Run of a
// parley.Node does.
func (m *Messenger) Hold() (release func(), ok bool) {
	if m.calls.IsShut() && !m.handlerRuns() || !m.holds.Enter() {
		return nil, false
	}
	return func() { m.holds.Leave() }, true
}

// enterHandler admits a message and returns the gate to leave, or nil. During Shutdown it
// admits only messages of this node itself (in is nil), whose calls were admitted before.
func (m *Messenger) enterHandler(in *sp.Inbound) *wait.Gate {
	switch {
	case m.handlers.Enter():
		return &m.handlers
	case in == nil && m.lateHandlers.Enter():
		return &m.lateHandlers
	}
	return nil
}

// leftover is what a Shutdown could not finish.
type leftover struct {
	calls, handlers, received, replies int
	streams                            int
	stopped                            int // handlers that the Lingerer has cut off
	pushes, bytes                      int // not written
	unread                             int // endpoints that closed before their pushes were read
}

func (l *leftover) err(ctx context.Context) error {
	var parts []string
	for _, p := range []struct {
		n    int
		text string
	}{
		{l.calls, fmt.Sprintf("%d calls in flight", l.calls)},
		{l.handlers + l.stopped, fmt.Sprintf("%d handlers running", l.handlers+l.stopped)},
		{l.streams, fmt.Sprintf("%d streams unfinished", l.streams)},
		{l.received, fmt.Sprintf("%d received pushes not handled", l.received)},
		{l.unread, "incoming pushes left unread"},
		{l.replies, fmt.Sprintf("%d replies not written", l.replies)},
		{l.pushes, fmt.Sprintf("%d pushes (%d bytes) not written", l.pushes, l.bytes)},
	} {
		if p.n > 0 {
			parts = append(parts, p.text)
		}
	}
	cause := ErrPushesLost
	switch {
	case len(parts) == 0:
		return nil
	case ctx.Err() != nil:
		cause = await.Cause(ctx)
	case l.stopped > 0: // shortly before the deadline
		cause = context.DeadlineExceeded
	case l.pushes+l.unread == 0:
		cause = ErrClosed // Close was quicker
	}
	return &ShutdownError{
		Handlers: l.handlers + l.stopped, Lost: l.received+l.unread+l.pushes > 0,
		Err: fmt.Errorf("%s: %w", strings.Join(parts, ", "), cause),
	}
}

// ShutdownError reports the work that [Messenger.Shutdown] could not finish.
type ShutdownError struct {
	Handlers int   // running handlers that were cut off
	Lost     bool  // pushes are among the work, so no caller has got an error for them
	Err      error // lists all unfinished work, and wraps the cause
}

func (e *ShutdownError) Error() string { return "unicast: shutdown: " + e.Err.Error() }
func (e *ShutdownError) Unwrap() error { return e.Err }

// shutdownListeners ends the endpoints within ctx, and adds their unfinished work to left.
func (m *Messenger) shutdownListeners(ctx context.Context, left *leftover) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for service, e := range m.listeners {
		wg.Go(func() {
			var handling atomic.Int64 // when ctx ends, before the endpoint drops what is left
			cut, cancel := context.WithCancel(context.Background())
			defer context.AfterFunc(ctx, func() { handling.Store(int64(e.Stats().Handling)); cancel() })()
			err := e.Shutdown(cut)
			mu.Lock()
			defer mu.Unlock()
			if service == ServiceRep || service == ServicePlainRep {
				left.replies += int(handling.Load())
				return
			}
			left.received += int(handling.Load())
			if errors.Is(err, sp.ErrConnectionLost) {
				left.unread++
			}
		})
	}
	wg.Wait()
	left.replies -= left.handlers
}

// Close ends the Messenger at once. It withdraws the endpoints, closes all connections, cancels
// the handlers' contexts and waits for the handlers.
//
// Calls in flight return [ErrClosed] with their true Outcome. Unwritten pushes are lost, counted
// and logged. The error of a cancelled handler is not reported to its sender.
// Close may be called more than once and always returns nil.
func (m *Messenger) Close() error {
	m.startClose()
	select {
	case <-m.done:
	case <-time.After(slowClose):
		m.log.Warn("mailbox still waits for its handlers; a handler must end with its context and must not call Close")
		<-m.done
	}
	return nil
}

// slowClose is the time after which Close logs why it has not returned.
const slowClose = 5 * time.Second

// startClose closes in a goroutine of its own, so that Shutdown need not wait
// for handlers that do not heed their context. It ends with done.
func (m *Messenger) startClose() {
	m.closing.Do(func() {
		m.calls.Shut()
		m.handlers.Shut()
		m.holds.Shut()
		m.lateCalls.Shut()
		m.lateHandlers.Shut()
		m.lingering.Shut()
		m.own.pushing.Shut()
		m.cancel(ErrClosed)
		m.crew.Dismiss()
		go func() {
			defer close(m.done)
			var wg sync.WaitGroup
			wg.Go(m.withdraw)
			wg.Go(m.pool.Close)
			for _, e := range m.listeners {
				wg.Go(func() { e.Close() })
			}
			wg.Wait()
			m.crew.Wait()
			m.handedOff.byTopic.Wait()
			m.pool.FlushLog()
		}()
	})
}

// withdrawAllButCalls leaves only the endpoint that a Lingerer needs. Pushes cannot be rejected, so their
// senders would otherwise go on until no time is left to handle them.
func (m *Messenger) withdrawAllButCalls() {
	for _, service := range m.advertised {
		if service != ServiceRep && m.ctx.Err() == nil {
			_ = m.dir.Withdraw(service) // withdraw tries again, and logs a failure
		}
	}
}

// withdraw takes the endpoints out of the Directory.
func (m *Messenger) withdraw() {
	var failed error
	m.withdrawn.Do(func() {
		for _, service := range m.advertised {
			if err := m.dir.Withdraw(service); err != nil && !errors.Is(err, net.ErrClosed) {
				failed = errors.Join(failed, fmt.Errorf("%s: %w", service, err))
			}
		}
		m.releaseEndpoints()
	})
	if failed != nil {
		m.log.Warn("endpoint was not withdrawn", slog.Any("err", failed))
	}
}
