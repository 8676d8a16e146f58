package unicast

import (
	"context"
	"slices"

	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// Lingerer is a part of the node whose handlers outlast the calls that began them. Their senders must still
// find the node and get answers while it shuts down.
//
// Deprecated:
// It is for Parley's own packages. Use a [Handler]; [Messenger.Shutdown] waits for those that run.
type Lingerer interface {
	// Topics returns the reserved topics that are served until Drain has returned.
	Topics() []string

	// Running reports whether a handler runs. It must not block.
	Running() bool

	// Drain returns when the handlers have ended and their senders know it, within ctx.
	// It returns the number of handlers that it cut off.
	Drain(ctx context.Context) int
}

// Linger makes Shutdown drain l before it withdraws the endpoints. A nil l undoes that.
//
// Deprecated:
// It is for Parley's own packages. Use a [Handler]; [Messenger.Shutdown] waits for those that run.
func (m *Messenger) Linger(l Lingerer) {
	if l == nil {
		m.lingerer.Store(nil)
	} else {
		m.lingerer.Store(&l)
	}
}

// enterLingering admits a call that a closing mailbox still serves, and returns the gate to leave, or nil.
func (m *Messenger) enterLingering(topic string) *wait.Gate {
	if m.lingersFor(topic) && m.lingering.Enter() {
		return &m.lingering
	}
	return nil
}

func (m *Messenger) lingersFor(topic string) bool {
	if plan := m.otherParts.Load(); plan != nil && plan.Topic == topic {
		return true
	}
	l := m.lingerer.Load()
	return l != nil && slices.Contains((*l).Topics(), topic)
}

// lingererRuns reports whether a handler of the Lingerer runs, or the node's other parts still drain.
func (m *Messenger) lingererRuns() bool {
	l := m.lingerer.Load()
	return l != nil && (*l).Running() || m.otherParts.Load() != nil
}

// drainLingering drains the Lingerer, and waits for the node's other parts.
func (m *Messenger) drainLingering(ctx context.Context) (cutOff int) {
	if l := m.lingerer.Load(); l != nil {
		cutOff = (*l).Drain(ctx)
	}
	if plan := m.otherParts.Load(); plan != nil {
		select {
		case <-plan.Drained: // they end with ctx
		case <-m.ctx.Done():
		}
		m.otherParts.Store(nil)
	}
	m.lingering.Shut()
	m.lingering.Wait(ctx)
	return cutOff
}
