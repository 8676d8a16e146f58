package unicast

import (
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/meter"
)

// timings are the durations of users' calls and handlers, by codec.Kind.
type timings struct {
	calls, handlers [codec.KindPing + 1]meter.Histogram
}

// Timings returns the durations of calls and of handlers for one kind of message, without
// reserved topics. Timing begins with the first call of Timings. Calls of Push are not timed.
//
// Deprecated:
// It is for Parley's own packages. Use package metrics.
func (m *Messenger) Timings(kind codec.Kind) (calls, handlers meter.Reading) {
	return m.timings.calls[kind].Read(), m.timings.handlers[kind].Read()
}

// Usage returns the limits at which the Messenger makes callers wait, or rejects work. A limit
// for each peer or endpoint shows the fullest one.
//
// Deprecated:
// It is for Parley's own packages. Use Limits of a parley.Node.
func (m *Messenger) Usage() []meter.Limit {
	u := m.pool.Usage()
	var incoming, handshakes int
	for _, e := range m.listeners {
		s := e.Stats()
		incoming, handshakes = max(incoming, s.Pipes), max(handshakes, s.Pending)
	}
	var relayed, maxRelayed int
	if paths := m.pool.Paths; paths != nil {
		relayed, maxRelayed = paths.RelayLoad()
	}
	_, accepted := m.accepted.queued()
	m.streams.mu.Lock()
	streams, windows := len(m.streams.live), m.streams.granted
	m.streams.mu.Unlock()
	return []meter.Limit{
		meter.Bytes("memory_bytes", m.budget.Used(), m.budget.Limit(), "Config.Mail.MemoryBytes"),
		meter.Count("outgoing_connections", u.Connections, m.cfg.MaxConnections, "Config.Mail.MaxConnections"),
		meter.Count("incoming_connections", incoming, maxIncoming, ""),
		meter.Count("relayed_connections", relayed, maxRelayed, ""),
		meter.Count("handshakes", handshakes, maxHandshakes, ""),
		meter.Count("calls_per_peer", min(u.MostCalls, m.cfg.InFlight), m.cfg.InFlight, "Config.Mail.InFlight"),
		meter.Bytes("push_queue_bytes", u.MostBytes, m.cfg.QueueBytes, "Config.Mail.QueueBytes"),
		meter.Bytes("accepted_bytes", int64(accepted), acceptedInAll*int64(m.cfg.QueueBytes), "Config.Mail.QueueBytes"),
		meter.Count("plain_messages", max(len(m.plain.requests), len(m.plain.pushes)), m.cfg.InFlight, "Config.Mail.InFlight"),
		meter.Count("streams", streams, m.cfg.MaxStreams, "Config.Mail.MaxStreams"),
		meter.Bytes("stream_window_bytes", windows, m.cfg.StreamBytes-m.streams.room.Max, "Config.Mail.StreamBytes"),
	}
}

// Limits of each endpoint.
const (
	maxIncoming   = 4096 // one for each member of the largest cluster
	maxHandshakes = 128
)
