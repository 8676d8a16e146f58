package cluster

import "github.com/parley-mesh/parley/cluster/internal/roster"

// controlProtocol is a feature that exchanges its own frames on control connections. It must ignore the frames of
// other protocols.
//
// Node.mu is held during the methods whose names end in Locked, and not during the others. An error closes the
// connection.
type controlProtocol interface {
	// These methods run on a home. A client that reconnects may be admitted before its earlier connection is dropped.
	clientAdmittedLocked(c *client)
	clientFrame(c *client, kind byte, body []byte) error
	appendForClient(b []byte, c *client) []byte // appends pending frames to b; see control.Handler.More
	clientDroppedLocked(c *client)

	// These methods run on a leaf or a watching member. A connection may be reported as dropped twice.
	homeConnectedLocked(hc *homeConn) // called before the node asks for the member list
	homeFrame(hc *homeConn, kind byte, body []byte) error
	homeDroppedLocked(hc *homeConn)

	// recordStoredLocked is called for each record that is stored in the table. previous is nil for a new instance.
	recordStoredLocked(previous, r *roster.Record)
}

// idleProtocol provides no-op methods for a controlProtocol to embed.
type idleProtocol struct{}

func (idleProtocol) clientFrame(*client, byte, []byte) error    { return nil }
func (idleProtocol) appendForClient(b []byte, _ *client) []byte { return b }
func (idleProtocol) homeFrame(*homeConn, byte, []byte) error    { return nil }

// Node.mu is held.
func (idleProtocol) clientAdmittedLocked(*client) {}

// Node.mu is held.
func (idleProtocol) clientDroppedLocked(*client) {}

// Node.mu is held.
func (idleProtocol) homeConnectedLocked(*homeConn) {}

// Node.mu is held.
func (idleProtocol) homeDroppedLocked(*homeConn) {}

// Node.mu is held.
func (idleProtocol) recordStoredLocked(_, _ *roster.Record) {}

// controlProtocols forwards each call to all protocols. The list does not change once the node accepts connections.
type controlProtocols []controlProtocol

// Node.mu is held.
func (all controlProtocols) clientAdmittedLocked(c *client) {
	for _, p := range all {
		p.clientAdmittedLocked(c)
	}
}

func (all controlProtocols) clientFrame(c *client, kind byte, body []byte) error {
	for _, p := range all {
		if err := p.clientFrame(c, kind, body); err != nil {
			return err
		}
	}
	return nil
}

func (all controlProtocols) appendForClient(b []byte, c *client) []byte {
	for _, p := range all {
		b = p.appendForClient(b, c)
	}
	return b
}

// Node.mu is held.
func (all controlProtocols) clientDroppedLocked(c *client) {
	for _, p := range all {
		p.clientDroppedLocked(c)
	}
}

// Node.mu is held.
func (all controlProtocols) homeConnectedLocked(hc *homeConn) {
	for _, p := range all {
		p.homeConnectedLocked(hc)
	}
}

func (all controlProtocols) homeFrame(hc *homeConn, kind byte, body []byte) error {
	for _, p := range all {
		if err := p.homeFrame(hc, kind, body); err != nil {
			return err
		}
	}
	return nil
}

// Node.mu is held.
func (all controlProtocols) homeDroppedLocked(hc *homeConn) {
	for _, p := range all {
		p.homeDroppedLocked(hc)
	}
}

// Node.mu is held.
func (all controlProtocols) recordStoredLocked(previous, r *roster.Record) {
	for _, p := range all {
		p.recordStoredLocked(previous, r)
	}
}
