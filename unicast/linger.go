package unicast

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// Lingerer is a component whose handlers keep running after the calls that started them have returned. During
// a graceful shutdown, the node must stay reachable so that the senders can collect the results. See
// [Messenger.Linger].
//
// Deprecated:
// Internal to Parley. Use a [Handler]; [Messenger.Shutdown] waits for running handlers.
type Lingerer interface {
	// Topics returns the reserved topics that the Messenger keeps serving until Drain returns.
	Topics() []string

	// Running reports whether any handler is running. It must not block.
	Running() bool

	// Drain blocks until all handlers have returned and their senders have been notified, or until ctx is
	// done. It returns the number of handlers that it interrupted.
	Drain(ctx context.Context) int
}

// lingering tracks what a Messenger still serves during its shutdown: the inbox, through Lingerer, and the calls of the
// node's other components while they drain.
type lingering struct {
	lingerer   atomic.Pointer[Lingerer]
	otherParts atomic.Pointer[wiring.ShutdownPlan] // while they drain
	calls      wait.Gate                           // to their topics
}

// enter admits a call that a closing mailbox still serves, and returns the gate to leave, or nil.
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

// isRunning reports whether a handler of the Lingerer runs, or the node's other parts still drain.
func (x *lingering) isRunning() bool {
	l := x.lingerer.Load()
	return l != nil && (*l).Running() || x.otherParts.Load() != nil
}

// drain drains the Lingerer, and waits for the node's other parts.
func (x *lingering) drain(ctx context.Context, closed <-chan struct{}) (cutOff int) {
	if l := x.lingerer.Load(); l != nil {
		cutOff = (*l).Drain(ctx)
	}
	if plan := x.otherParts.Load(); plan != nil {
		select {
		case <-plan.Drained: // they end with ctx
		case <-closed:
		}
		x.otherParts.Store(nil)
	}
	x.calls.Shut()
	x.calls.Wait(ctx)
	return cutOff
}
