package unicast

import (
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/underlay"
)

// joinPaths tells the node's dialer, if there is one, what it needs of the mailbox, until Close.
func (m *Messenger) joinPaths() {
	paths := m.pool.Paths
	if paths == nil {
		return
	}
	if !m.isSecondary() {
		paths.SetRelay(m.cfg.Relay == RelayOn)
	}
	m.leavePaths = []func(){paths.AddHearing(m.lastHeard), paths.AddIdle(m.pool.CloseIdle)}
}

// isSecondary reports whether m only sends, beside the node's mailbox. Its Config.Relay is then not the node's.
func (m *Messenger) isSecondary() bool { return m.handler == nil && m.shared.listened.Load() }

// lastHeard is an underlay.Hearing. The frames of streams are calls, and pings run beside pushes. The pushes
// themselves do not count, since a slow handler still reads them from the kernel long after their sender has died.
func (m *Messenger) lastHeard(node string, instance uint64) time.Time {
	last := m.pool.LastHeard(node, instance)
	rep := m.listeners[ServiceRep]
	if rep == nil {
		// This Messenger only sends, and has no inbound connections.
		return last
	}
	for state, read := range underlay.ConnStates(rep) {
		if conn, ok := state.(*inboundConn); ok && conn.isOf(instanceKey{node, instance}) && read.After(last) {
			last = read
		}
	}
	return last
}

// noteSender records whose connection it is. env is authenticated.
func (conn *inboundConn) noteSender(env *codec.Envelope) {
	if conn.sender.Load() == nil {
		conn.sender.Store(&instanceKey{env.From, env.ID.Instance()})
	}
}

func (conn *inboundConn) isOf(key instanceKey) bool {
	sender := conn.sender.Load()
	return sender != nil && *sender == key
}
