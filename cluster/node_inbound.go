package cluster

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/home"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// This file passes what arrives at the gossip port, other than memberlist's own messages, to the part that handles it.

// handleMsg handles a user message, which is one of Parley's own that memberlist or a home has delivered.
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
		n.liveness.ApplyGoodbye(roster.Key(string(payload[8:]), binary.BigEndian.Uint64(payload)))
	case wire.MsgRecord:
		n.liveness.MergeRecord(payload)
	case wire.MsgCertificate:
		n.verifier.handleCertificate(payload)
	case wire.MsgFull:
		err := roster.ErrFull
		if payload[0] == wire.FullName {
			err = roster.ErrInstances
		}
		if !n.settings.Observer { // an observer works without being listed
			n.quiet.Warn("a peer does not list this node; retrying with the next state exchange", "err", err)
		}
	case wire.MsgQuery:
		n.catalog.HandleQuery(nil, payload)
	case wire.MsgQueryWithRecord:
		n.catalog.HandleQuery(wire.CutSized(payload))
	case wire.MsgAnswer:
		n.catalog.HandleAnswer(payload)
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

// serveControl serves an inbound control connection. release frees its slot among the gossip streams.
func (n *Node) serveControl(stream *mlnet.ControlStream, release func()) {
	conn := control.New(stream, stream.End, n.clock.Stream/2, 0)
	kind, body, err := conn.Read()
	switch {
	case err != nil:
	case kind == wire.FrameShare:
		n.sharing.serve(conn, stream, release)
	case kind == wire.FrameLink:
		err = n.port.serveLink(conn, stream, body, release)
	case kind == wire.FrameCheck:
		err = n.serveCheck(conn, stream, body)
	case kind == wire.FrameHello && n.identity != nil:
		err = n.serveHello(conn, stream, body, release)
	default:
		err = errors.New("the first frame is neither a dial-back check nor a hello from a node with a certificate")
	}
	if err != nil && !mlnet.IsPeerClosed(err) && !errors.Is(err, control.ErrSilent) && !n.stopping() {
		n.count(&n.stats.StreamsRefused)
		n.quiet.Warn("closed a control connection", "from", stream.RemoteAddr().String(), "err", err)
	}
}

// serveHello authenticates a leaf or a watcher, and passes it to the home server.
func (n *Node) serveHello(conn *control.Conn, stream *mlnet.ControlStream, body []byte, release func()) error {
	hello, err := wire.ParseHello(body)
	if err != nil {
		return err
	}
	r, err := n.verifier.ParseSigned(hello.Record, nil)
	if err != nil {
		return err
	}
	checkPeer := func() error {
		peer, err := n.identity.Peer(stream.TLS)
		if err == nil && peer.Name != r.Name {
			return fmt.Errorf("%s presented the record of %s", peer.Name, r.Name)
		}
		return err
	}
	if err := checkPeer(); err != nil {
		return err
	}
	if hello.Level < wire.Level {
		// Suggest no other homes, because one at commit 7218594 would accept the node.
		tooOld := tooOldError(r)
		n.refuseTooOld(tooOld)
		return conn.Write(wire.FrameRefusal, wire.Refusal{Cause: wire.RefusedPermanently, Text: tooOld.Error()}.Append(nil))
	}
	if r.Leaf && n.roster.IsLeaf() {
		// A leaf cannot be a home, so the caller will be refused below. If no member remains, this node may become a
		// member to serve it.
		n.reach.NoteSought(dial.AddrOf(conn.RemoteAddr()).Addr())
	}
	admitted := func() {
		release()
		n.verifier.guardControl(conn, stream, func() error { return cmp.Or(checkPeer(), n.conns.CheckOwnRole()) })
	}
	return n.home.Serve(stream.Context, home.Hello{Conn: conn, Stream: stream, Record: r, Heartbeat: hello.HeartbeatInterval, Admitted: admitted})
}

// serveCheck answers a check of this node's own key, or a request to dial back and the query that may follow it.
func (n *Node) serveCheck(conn *control.Conn, stream *mlnet.ControlStream, body []byte) error {
	check, err := wire.ParseCheck(body)
	if err != nil {
		return err
	}
	checked := wire.Checked{Member: n.name, SeenAs: dial.AddrOf(conn.RemoteAddr())}
	if check.Key == n.key {
		checked.Outcome = n.conflicts.answerCheck(stream, check.Rival)
		return conn.Write(wire.FrameChecked, checked.Append(nil))
	}

	checked.Outcome, err = n.reach.ServeCheck(check, checked.SeenAs.Addr(), n.verifier.callerOf(stream))
	if refused, ok := err.(*homeconn.RefusedError); ok {
		return n.conns.Refuse(conn, refused.Refusal)
	}
	if err == nil {
		err = conn.Write(wire.FrameChecked, checked.Append(nil))
	}
	if query, noQuery := wire.ParseQuery(body); err == nil && noQuery == nil {
		return n.joiner.answerQuery(conn, query)
	}
	return err
}

func (n *Node) serveLeafCheck(c *home.Client, kind byte, body []byte) error {
	if kind != wire.FrameCheck {
		return nil
	}
	check, err := wire.ParseCheck(body)
	if err == nil {
		n.reach.ServeLeafCheck(check, dial.AddrOf(c.RemoteAddr()).Addr(), c.Record.Name)
	}
	return err
}

// noteRejection records that the transport has rejected a packet or a stream.
func (n *Node) noteRejection(peer net.Addr, err error) {
	if tooOld, ok := err.(*wire.TooOldError); ok {
		n.refuseTooOld(tooOld)
	} else {
		n.verifier.noteRejection(peer, err)
	}
}
