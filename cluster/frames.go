package cluster

import (
	"context"
	"encoding/binary"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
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

// sendStream writes a frame over a new connection, which ends with ctx.
func (n *Node) sendStream(ctx context.Context, r *roster.Record, frame []byte) error {
	c, end := n.transport.Begin(n.ways.withDialOf(ctx, r))
	defer end()
	addr := n.ways.dialAddr(r)
	to := &memberlist.Node{Name: c.Name, Addr: addr.Addr().AsSlice(), Port: addr.Port()}
	return n.verifier.explainHandshake(n.ml.SendReliable(to, frame))
}
