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
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// This file sends and dispatches user messages, which are Parley's own messages that memberlist delivers.

func (n *Node) handleMsg(msg []byte) {
	if len(msg) <= wire.MsgHeader || msg[0] != wire.MsgVersion {
		n.count(&n.stats.Malformed)
		return
	}
	switch payload := msg[wire.MsgHeader:]; msg[1] {
	case wire.MsgGossip, wire.MsgDirect:
		n.port.deliver(payload, msg[1] == wire.MsgGossip)
	case wire.MsgOffer:
		n.port.handleOffer(payload)
	case wire.MsgGoodbye:
		if len(payload) < 8 || len(payload) > 8+valid.MaxName {
			n.count(&n.stats.Malformed)
			return
		}
		n.applyGoodbye(roster.Key(string(payload[8:]), binary.BigEndian.Uint64(payload)))
	case wire.MsgRecord:
		n.mergeRecord(payload)
	case wire.MsgCertificate:
		n.verifier.handleCertificate(payload)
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

// maxPacket returns the size of the largest user message that fits in a packet, in bytes.
func (n *Node) maxPacket() int {
	const framing = 5 // of a message in one of memberlist's compound packets
	c := &n.settings.untuned
	return c.UDPBufferSize - len(wire.Labeled(c.Label, nil)) - framing
}

// sendPacket sends a user message in a single best-effort packet, without blocking.
func (n *Node) sendPacket(r *roster.Record, msg []byte) error {
	if r.Leaf || n.isLeaf() {
		return n.dialer.sendByHome(r, msg)
	}
	to := &memberlist.Node{Name: r.Key, Addr: r.Addr.Addr().AsSlice(), Port: r.Addr.Port()}
	return n.ml.SendBestEffort(to, msg)
}

// These rates limit the streams that sendWithFallback opens: per message kind and peer, and in total.
var (
	fallbackRate      = pace.Rate{Every: 3 * time.Second, Burst: 3}
	totalFallbackRate = pace.Rate{Every: 50 * time.Millisecond, Burst: 32}
)

// sendWithFallback is like sendPacket, for messages that nothing else retransmits. It falls back to a rate-limited
// stream if packets cannot reach r, for example because r is behind a relay. Node.mu is not held.
func (n *Node) sendWithFallback(r *roster.Record, msg []byte) error {
	err := n.sendPacket(r, msg)
	isLost := err != nil
	if !r.Leaf && !n.isLeaf() {
		// A lost UDP packet causes no error, so assume loss if r does not answer UDP probes or the latest connection to
		// r was relayed.
		isLost = n.transport.LosesPackets(r.Key) || n.dialer.Route(r.Name).Kind == underlay.RouteRelayed
	}
	if !isLost || !n.limiter.Allow(fmt.Sprint("stand-in ", msg[1], r.Key), fallbackRate) || !n.limiter.Allow("stand-ins", totalFallbackRate) {
		return err
	}
	n.spawn(func() {
		ctx, cancel := context.WithTimeout(n.ctx, n.settings.profile.dial)
		defer cancel()
		_ = n.sendStream(ctx, r, msg) // best effort, like a packet
	})
	return nil
}

// sendStream sends a user message over a new connection, which is closed when ctx is done.
//
// It waits until the peer has closed the connection, which memberlist does after it has passed the message on.
// Consecutive messages therefore arrive in order. The wait also keeps the socket open, without which a private node
// cannot identify its caller.
func (n *Node) sendStream(ctx context.Context, r *roster.Record, msg []byte) error {
	ticket, end := n.transport.NewTicket(ctx, n.dialer.anyPath(r))
	defer end()
	addr := n.dialer.Addr(r)
	to := &memberlist.Node{Name: ticket.Name, Addr: addr.Addr().AsSlice(), Port: addr.Port()}
	err := n.ml.SendReliable(to, msg)
	if err == nil {
		err = ticket.AwaitClose(n.settings.streamTimeout())
	}
	return explainHandshake(n.identity, err)
}
