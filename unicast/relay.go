package unicast

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// The node's dialer finds relays and serves as one. A mailbox only marks the messages that came through a relay,
// and refuses the nodes of earlier releases that ask it to be theirs.

// Relays returns the few nodes that are most likely to reach node; none with RelayOff.
//
// Deprecated:
// It is for Parley's own packages. Use Dial of a parley.Node, which finds a relay by itself.
func (m *Messenger) Relays(node string) []string {
	if m.cfg.Relay != RelayOn || m.pool.Paths == nil {
		return nil
	}
	return m.pool.Paths.Relays(node)
}

// DialThrough has relay connect to the listeners of an instance of node, and returns the bare connection.
//
// Deprecated:
// It is for Parley's own packages. Use Dial of a parley.Node, which finds a relay by itself.
func (m *Messenger) DialThrough(ctx context.Context, relay, node string, instance uint64) (net.Conn, error) {
	if m.pool.Paths == nil {
		return nil, fmt.Errorf("unicast: dial %s through %s: only the nodes of a cluster have relays: %w", node, relay, errors.ErrUnsupported)
	}
	ep, err := m.dir.Lookup(node, ServiceRep)
	if err != nil {
		return nil, err
	}
	if ep.Instance != instance {
		return nil, peer.ErrReplaced
	}
	mailbox, err := netip.ParseAddrPort(ep.HostPort())
	if err != nil {
		return nil, err
	}
	return underlay.DialConnections(ctx, m.pool.Paths, node, mailbox.Addr(), underlay.DialOptions{Via: relay})
}

// refuseSplice is the answer to an earlier release's request to relay. That node then asks another.
func (m *Messenger) refuseSplice() (_ codec.Status, text string, body []byte) {
	m.counters.relayRefused.Add(1)
	return codec.StatusHandlerError, "it relays only for nodes of its own release or later (upgrade this node)", nil
}

// tunnelTime is how long a tunnel may take to bring its request.
const tunnelTime = 10 * time.Second

// refuseTunnel answers the request to relay that a tunnel begins with, and closes it.
func (m *Messenger) refuseTunnel(t *sp.Tunnel) {
	started := m.tasks.Start(func() {
		ctx, cancel := context.WithTimeout(m.ctx, tunnelTime)
		defer cancel()
		defer t.Close()
		defer context.AfterFunc(ctx, func() { t.Close() })()
		var size uint16
		if binary.Read(t, binary.BigEndian, &size) != nil {
			return
		}
		request, _ := io.ReadAll(io.LimitReader(t, int64(size))) // whatever it is, the answer is the same
		var reply codec.Reply
		reply.ID, _ = codec.EnvelopeID(request)
		reply.Status, reply.Text, _ = m.refuseSplice()
		frame, _ := reply.Append(nil)
		_, _ = t.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(frame))), frame...))
	})
	if !started {
		t.Close()
	}
}

// relayStats joins the counts of the mailbox with those of the node's dialer.
func (m *Messenger) relayStats() RelayStats {
	c := &m.counters
	s := RelayStats{Sent: c.relayed.Load(), Arrived: c.relayArrived.Load()}
	if paths := m.pool.Paths; paths != nil {
		s.PassedOn, s.Refused = paths.RelayCounts()
	}
	s.Refused += c.relayRefused.Load()
	return s
}

// passedOn is the address of a connection that a relay splices.
type passedOn struct {
	net.Addr
	via string
}

// hello records the relay that env names.
func (conn *inboundConn) hello(env *codec.Envelope, in *sp.Inbound) {
	if via := string(env.Body); codec.ValidName(via) == nil {
		conn.relayed.Store(new(net.Addr(passedOn{in.Remote, via})))
	}
}

// noteRelay marks and counts a message that came through a relay.
func (m *Messenger) noteRelay(conn *inboundConn, in *sp.Inbound) {
	if from := conn.relayed.Load(); from != nil {
		in.Remote = *from
		m.counters.relayArrived.Add(1)
	}
}
