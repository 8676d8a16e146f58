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

// handleFrame dispatches a frame from a peer.
func (n *Node) handleFrame(frame []byte) {
	if len(frame) <= wire.FrameHeader || frame[0] != wire.FrameVersion {
		n.count(&n.stats.Malformed)
		return
	}
	switch payload := frame[wire.FrameHeader:]; frame[1] {
	case wire.FrameGossip, wire.FrameDirect:
		n.inbox.deliver(payload)
	case wire.FrameGoodbye:
		if len(payload) < 8 || len(payload) > 8+codec.MaxName {
			n.count(&n.stats.Malformed)
			return
		}
		n.applyGoodbye(roster.Key(string(payload[8:]), binary.BigEndian.Uint64(payload)))
	case wire.FrameRecord:
		n.mergeRecord(payload)
	case wire.FrameCertificate:
		n.verifier.handleCertificate(payload)
	case wire.FrameCheck:
		n.liveness.handleCheck(payload)
	case wire.FrameFull:
		err := errFull
		if payload[0] == wire.FullName {
			err = errInstances
		}
		if !n.settings.Observer { // an observer works without being listed
			n.quiet.Warn("another node does not list this one; retrying with the next state exchange", "err", err)
		}
	case wire.FrameQuery:
		n.catalog.handleQuery(nil, payload)
	case wire.FrameGuestQuery:
		n.catalog.handleQuery(wire.CutSized(payload))
	case wire.FrameAnswer:
		n.catalog.handleAnswer(payload)
	case wire.FrameCall:
		n.ways.HandleCall(payload)
	case wire.FrameDigests:
		if n.sharing.HandleDigests(payload) != nil {
			n.count(&n.stats.Malformed)
		}
	default:
		n.count(&n.stats.Malformed)
	}
}

// sendPacket sends a frame in one packet, which may get lost. It does not wait.
func (n *Node) sendPacket(r *roster.Record, frame []byte) error {
	if r.Leaf || n.isLeaf() {
		return n.ways.sendByHome(r, frame)
	}
	to := &memberlist.Node{Name: r.Key, Addr: r.Addr.Addr().AsSlice(), Port: r.Addr.Port()}
	return n.ml.SendBestEffort(to, frame)
}

// The streams that stand in for packets: of one kind of frame to one node, and all together.
var (
	standInRate     = pace.Rate{Every: 3 * time.Second, Burst: 3}
	allStandInsRate = pace.Rate{Every: 50 * time.Millisecond, Burst: 32}
)

// sendAnyWay is sendPacket for the frames that nothing else makes up for. Where packets do not get through, as
// behind a relay or between neighbours without a home, some of them take a stream. Node.mu is not held.
func (n *Node) sendAnyWay(r *roster.Record, frame []byte) error {
	err := n.sendPacket(r, frame)
	isLost := err != nil
	if !r.Leaf && !n.isLeaf() {
		// The loss of a UDP packet causes no error, so it is inferred from the probes and from the latest dial.
		isLost = n.transport.LosesPackets(r.Key) || n.ways.Way(r.Name).Kind == underlay.WayRelayed
	}
	if !isLost || !n.limiter.Allow(fmt.Sprint("stand-in ", frame[1], r.Key), standInRate) || !n.limiter.Allow("stand-ins", allStandInsRate) {
		return err
	}
	n.spawn(func() {
		ctx, cancel := context.WithTimeout(n.ctx, n.settings.profile.dial)
		defer cancel()
		_ = n.sendStream(ctx, r, frame) // an error is a lost packet
	})
	return nil
}

// sendStream writes a frame over a new connection, which ends with ctx.
func (n *Node) sendStream(ctx context.Context, r *roster.Record, frame []byte) error {
	c, end := n.transport.Begin(n.ways.withDialOf(ctx, r))
	defer end()
	addr := n.ways.Addr(r)
	to := &memberlist.Node{Name: c.Name, Addr: addr.Addr().AsSlice(), Port: addr.Port()}
	return n.verifier.explainHandshake(n.ml.SendReliable(to, frame))
}
