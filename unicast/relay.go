package unicast

import (
	"context"
	"net"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
)

// This file has what a relay and the receiver behind it do. The sender's side is in package peer.

// Relays returns the few nodes that are most likely to reach node; none with RelayOff.
//
// Deprecated:
// It is for Parley's own packages. Use Dial of a parley.Node, which finds a relay by itself.
func (m *Messenger) Relays(node string) []string {
	if m.cfg.Relay != RelayOn {
		return nil
	}
	return m.pool.Relays(node)
}

// DialThrough has relay connect to the listeners of an instance of node, and returns the bare connection.
//
// Deprecated:
// It is for Parley's own packages. Use Dial of a parley.Node, which finds a relay by itself.
func (m *Messenger) DialThrough(ctx context.Context, relay, node string, instance uint64) (net.Conn, error) {
	return m.pool.SpliceListeners(ctx, relay, node, instance)
}

// onTunnel takes a connection that a node wants spliced. After one request to splice it carries bare bytes.
func (m *Messenger) onTunnel(t *sp.Tunnel) {
	started := m.crew.Start(func() {
		ctx, cancel := context.WithCancel(m.ctx)
		defer cancel()
		defer t.Close()
		defer context.AfterFunc(ctx, func() { t.Close() })()
		var s session
		m.pool.ServeTunnel(t, &s.splice, func(request []byte) []byte {
			return m.receiveCall(ctx, &s, &sp.Inbound{Body: request, Remote: t.RemoteAddr(), Peer: t.Peer, Node: t.Node})
		})
	})
	if !started {
		t.Close()
	}
}

// onSplice answers a frame of a splice. ctx is that of the connection.
func (m *Messenger) onSplice(ctx context.Context, s *session, env *codec.Envelope, in *sp.Inbound) (_ codec.Status, text string, body []byte) {
	f, err := codec.ParseSpliceFrame(env.Body)
	if err != nil {
		m.countUnread(in.Remote, err)
		return codec.StatusMalformed, err.Error(), nil
	}
	in.Detach()
	body, err = m.pool.ServeSplice(ctx, &s.splice, env.From, f)
	if err != nil {
		if f.Opens() {
			m.counters.relayRefused.Add(1)
		}
		return codec.StatusHandlerError, reason(err), nil
	}
	if f.Opens() {
		m.counters.relayPassedOn.Add(1)
	}
	return codec.StatusOK, "", body
}

// passedOn is the address of a connection that a relay splices.
type passedOn struct {
	net.Addr
	via string
}

// hello records the relay that env names.
func (s *session) hello(env *codec.Envelope, in *sp.Inbound) {
	if via := string(env.Body); codec.ValidName(via) == nil {
		s.relayed.Store(new(net.Addr(passedOn{in.Remote, via})))
	}
}

// noteRelay marks and counts a message that came through a relay.
func (m *Messenger) noteRelay(s *session, in *sp.Inbound) {
	if from := s.relayed.Load(); from != nil {
		in.Remote = *from
		m.counters.relayArrived.Add(1)
	}
}
