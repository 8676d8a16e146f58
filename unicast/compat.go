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
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// This file contains code that exists only for compatibility with older releases: exported methods that Parley does
// not call, and the rejection of the old relay protocol.

// Dispatch sends j to one member of its group and returns the reply, with the same load balancing and failover
// as [Messenger.Request]. It also returns the name of the member, as described at [ReportNode].
//
// Deprecated:
// Internal to Parley. Use [Messenger.Request] with a group, such as "@workers".
func (m *Messenger) Dispatch(ctx context.Context, j Job, options ...CallOption) (reply []byte, member string, err error) {
	if err := errors.Join(checkReserved(j.Reserved), userTopic(j.Topic), codec.ValidGroup(j.Group)); err != nil {
		return nil, "", &Error{Op: "request", Node: j.Group, Group: j.Group, Err: err}
	}
	options = append([]CallOption{option(func(o *callOptions) { o.job, o.node = &j, &member })}, options...)
	reply, err = m.callAnyTopic(ctx, codec.KindRequest, j.Group, j.Reserved, j.Body, nil, m.cfg.maxReserved(), 0, options)
	return reply, member, err
}

// UpdateMembers sets j.Members as the member list of all waiting jobs that have the same Group, Topic and
// Reserved as j. The list must not be empty.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Request] with a group, such as "@workers".
func (m *Messenger) UpdateMembers(j Job) {
	q := m.groups.sender.Queue(j.key())
	defer q.Release()
	q.SetMembers(j.Members, j.Revision)
}

// Relays returns a short list of the nodes that are most likely to be able to relay a connection to node. It
// returns nil with [RelayOff].
//
// Deprecated:
// Internal to Parley. Use parley.Node.Dial, which finds a relay automatically.
func (m *Messenger) Relays(node string) []string {
	if m.cfg.Relay != RelayOn || m.pool.Paths == nil {
		return nil
	}
	return m.pool.Paths.Relays(node)
}

// DialThrough connects through relay to the given instance of node, in order to reach one of its listeners. It
// returns the raw connection.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Dial, which finds a relay automatically.
func (m *Messenger) DialThrough(ctx context.Context, relay, node string, instance uint64) (net.Conn, error) {
	if m.pool.Paths == nil {
		return nil, fmt.Errorf("unicast: dial %s through %s: only cluster nodes support relays: %w", node, relay, errors.ErrUnsupported)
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

// refuseSplice rejects a relay request from a node of an older release, which then tries another relay.
func (m *Messenger) refuseSplice() (_ codec.Status, text string, body []byte) {
	m.counters.relayRefused.Add(1)
	return codec.StatusHandlerError, "the relay does not support senders of an older release (upgrade this node)", nil
}

// tunnelTimeout limits how long the peer may take to send its request on a new tunnel.
const tunnelTimeout = 10 * time.Second

// refuseTunnel reads the relay request at the start of a tunnel, rejects it, and closes the tunnel.
func (m *Messenger) refuseTunnel(t *sp.Tunnel) {
	started := m.tasks.Start(func() {
		ctx, cancel := context.WithTimeout(m.ctx, tunnelTimeout)
		defer cancel()
		defer t.Close()
		defer context.AfterFunc(ctx, func() { t.Close() })()
		var size uint16
		if binary.Read(t, binary.BigEndian, &size) != nil {
			return
		}
		request, _ := io.ReadAll(io.LimitReader(t, int64(size))) // the reply is the same even if the read fails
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
