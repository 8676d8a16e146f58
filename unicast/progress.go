package unicast

import (
	"time"

	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// RoundTrip returns the present round trip to node, queues on the way included. It is 0 before the first connection.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Ping].
func (m *Messenger) RoundTrip(node string) time.Duration { return m.pool.RoundTrip(node) }

// LastProgress returns when bytes last moved on this node's connections to node, or the zero time without any.
// The kernel only counts the bytes that it sent, so their time is that of the first call that finds more.
// Liveness checks count, too. It takes system calls.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Stats]; calls watch the progress of their link by themselves.
func (m *Messenger) LastProgress(node string) time.Time { return m.pool.LastProgress(node) }

// LastProgressOf is LastProgress for the bulk connection of a reserved topic, if there is one. Other traffic
// and liveness checks then do not count.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Stats]; calls watch the progress of their link by themselves.
func (m *Messenger) LastProgressOf(node, topic string) time.Time {
	return m.pool.LastProgressOf(node, peer.ClassOf(topic, false))
}

// LinkIsFull reports whether bytes for node are waiting for a link that carries them, rather than for a handler
// or a silent peer. It takes system calls.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Stats]; calls watch the progress of their link by themselves.
func (m *Messenger) LinkIsFull(node string) bool { return m.pool.IsFull(node) }
