package cluster

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/underlay"
)

// handleMsg dispatches a user message from a peer.
func (n *Node) handleMsg(msg []byte) {
	if len(msg) <= wire.MsgHeader || msg[0] != wire.MsgVersion {
		n.count(&n.stats.Malformed)
		return
	}
	switch payload := msg[wire.MsgHeader:]; msg[1] {
	case wire.MsgGossip, wire.MsgDirect:
		n.inbox.deliver(payload)
	case wire.MsgGoodbye:
		if len(payload) < 8 || len(payload) > 8+codec.MaxName {
			n.count(&n.stats.Malformed)
			return
		}
		n.applyGoodbye(roster.Key(string(payload[8:]), binary.BigEndian.Uint64(payload)))
	case wire.MsgRecord:
		n.mergeRecord(payload)
	case wire.MsgCertificate:
		n.verifier.handleCertificate(payload)
	case wire.MsgCheck:
		n.liveness.handleCheck(payload)
	case wire.MsgFull:
		err := errFull
		if payload[0] == wire.FullName {
			err = errInstances
		}
		if !n.settings.Observer { // an observer works without being listed
			n.quiet.Warn("a peer does not list this node; retrying with the next state exchange", "err", err)
		}
	case wire.MsgQuery:
		n.catalog.handleQuery(nil, payload)
	case wire.MsgQueryWithRecord:
		n.catalog.handleQuery(wire.CutSized(payload))
	case wire.MsgAnswer:
		n.catalog.handleAnswer(payload)
	case wire.MsgConnect:
		n.dialer.HandleConnectRequest(payload)
	case wire.MsgDigests:
		if n.sharing.HandleDigests(payload) != nil {
			n.count(&n.stats.Malformed)
		}
	default:
		n.count(&n.stats.Malformed)
	}
}

// sendPacket sends a user message in one packet, which may get lost. It does not wait.
func (n *Node) sendPacket(r *roster.Record, msg []byte) error {
	if r.Leaf || n.isLeaf() {
		return n.dialer.sendByHome(r, msg)
	}
	to := &memberlist.Node{Name: r.Key, Addr: r.Addr.Addr().AsSlice(), Port: r.Addr.Port()}
	return n.ml.SendBestEffort(to, msg)
}

// The streams that stand in for packets: of one kind of user message to one node, and all together.
var (
	standInRate     = pace.Rate{Every: 3 * time.Second, Burst: 3}
	allStandInsRate = pace.Rate{Every: 50 * time.Millisecond, Burst: 32}
)

// sendAnyWay is sendPacket for the user messages that nothing else makes up for. Where packets do not get through, as
// behind a relay or between neighbours without a home, some of them take a stream. Node.mu is not held.
func (n *Node) sendAnyWay(r *roster.Record, msg []byte) error {
	err := n.sendPacket(r, msg)
	isLost := err != nil
	if !r.Leaf && !n.isLeaf() {
		// The loss of a UDP packet causes no error, so it is inferred from the probes and from the latest dial.
		isLost = n.transport.LosesPackets(r.Key) || n.dialer.Way(r.Name).Kind == underlay.WayRelayed
	}
	if !isLost || !n.limiter.Allow(fmt.Sprint("stand-in ", msg[1], r.Key), standInRate) || !n.limiter.Allow("stand-ins", allStandInsRate) {
		return err
	}
	n.spawn(func() {
		ctx, cancel := context.WithTimeout(n.ctx, n.settings.profile.dial)
		defer cancel()
		_ = n.sendStream(ctx, r, msg) // an error is a lost packet
	})
	return nil
}

// sendStream writes a user message over a new connection, which ends with ctx.
func (n *Node) sendStream(ctx context.Context, r *roster.Record, msg []byte) error {
	ticket, end := n.transport.NewTicket(ctx, n.dialer.anyPath(r))
	defer end()
	addr := n.dialer.Addr(r)
	to := &memberlist.Node{Name: ticket.Name, Addr: addr.Addr().AsSlice(), Port: addr.Port()}
	return n.verifier.explainHandshake(n.ml.SendReliable(to, msg))
}
