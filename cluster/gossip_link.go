package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/link"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
)

// This file connects the gossip consumers of two nodes; see package link.

// writeTimeout limits a Write whose context has no earlier deadline.
const writeTimeout = 30 * time.Second

// statusNoConsumer answers a call to a node without a consumer. No consumer returns this status itself.
const statusNoConsumer = wirefmt.StatusWrongNode

func (p *gossipPort) Call(ctx context.Context, node string, request []byte) ([]byte, error) {
	r, err := p.recipient(ctx, node)
	if err != nil {
		return nil, p.finish(node, &wiring.GossipCallError{Outcome: wiring.NotDelivered, Err: err})
	}
	reply, failure := p.links.Call(ctx, r.Key, func(ctx context.Context) (*control.Conn, error) { return p.dialLink(ctx, r) }, request)
	if failure != nil && wirefmt.Status(failure.Status) == statusNoConsumer {
		failure.Err = wiring.ErrNoConsumer
	}
	return reply, p.finish(node, failure)
}

func (p *gossipPort) Write(ctx context.Context, node string, payload []byte) error {
	r, err := p.recipient(ctx, node)
	if err != nil {
		return p.finish(node, &wiring.GossipCallError{Outcome: wiring.NotDelivered, Err: err})
	}
	ctx, cancel := context.WithTimeoutCause(ctx, writeTimeout, fmt.Errorf("not written within %v", writeTimeout))
	defer cancel()
	if err := p.dialer.SendStream(ctx, r, wire.UserMsg(wire.MsgDirect, payload)); err != nil {
		return p.finish(node, &wiring.GossipCallError{Outcome: wiring.Unknown, Err: cmp.Or(contextErr(ctx), err)})
	}
	return p.finish(node, nil)
}

// recipient waits while this node may have missed a revocation, and then looks up node.
func (p *gossipPort) recipient(ctx context.Context, node string) (*roster.Record, error) {
	if p.stopping() {
		return nil, p.closedError("send")
	}
	if err := p.gate.Await(ctx); err != nil {
		return nil, err
	}
	r, err := p.lookups.liveMember(node)
	if err == nil && p.identity != nil {
		err = p.roster.CertificateError(r) // an open link is closed only seconds after its peer's certificate has expired
	}
	return r, err
}

// finish counts the result of a send to node.
func (p *gossipPort) finish(node string, failure *wiring.GossipCallError) error {
	if failure == nil {
		p.count(&p.stats.ReliableSent)
		return nil
	}
	failure.Node = node
	if failure.Status == 0 && p.stopping() {
		failure.Err = p.closedError("send")
	}
	return p.counted(&p.stats.ReliableFailed, failure)
}

func (p *gossipPort) dialLink(ctx context.Context, r *roster.Record) (*control.Conn, error) {
	stream, err := p.dialer.openStreamTo(ctx, r)
	if err != nil {
		return nil, err
	}
	conn := control.New(stream, stream.End, link.HeartbeatInterval, stream.RoundTrip)
	defer context.AfterFunc(ctx, conn.Close)()
	hello := wire.LinkHello{From: wire.Instance{Name: p.name, ID: p.instance}, To: wire.Instance{Name: r.Name, ID: r.Instance}}
	if _, err := p.dialer.greet(ctx, conn, p.dialer.Addr(r), wire.FrameLink, hello.Append(nil), wire.FrameWelcome); err != nil {
		conn.Close()
		return nil, err
	}
	p.guard(conn, stream, r.Name)
	return conn, nil
}

// guard closes a link as soon as its peer's certificate is no longer valid.
func (p *gossipPort) guard(conn *control.Conn, stream *mlnet.ControlStream, peer string) {
	p.verifier.guardControl(conn, stream, func() error {
		_, err := p.dialer.checkPeer(stream, peer)
		return err
	})
}

// serveLink serves a control connection that started with FrameLink. release frees its gossip stream slot.
func (p *gossipPort) serveLink(conn *control.Conn, stream *mlnet.ControlStream, body []byte, release func()) error {
	hello, err := wire.ParseLinkHello(body)
	if err != nil {
		return err
	}
	if hello.To.ID != p.instance {
		refusal := wire.Refusal{Cause: wire.RefusedTemporarily, Text: "another instance, " + p.name + ", is now at this address"}
		return conn.Write(wire.FrameRefusal, refusal.Append(nil))
	}
	from := hello.From.Name
	peer, err := p.dialer.checkPeer(stream, from)
	if err != nil {
		return err
	}
	ctx := stream.Context
	if peer != nil {
		ctx = access.WithCaller(ctx, access.Caller{Receiver: p.identity, Peer: peer.String(), IsSelf: hello.From.ID == p.instance && from == p.name})
	}
	release()
	p.guard(conn, stream, from)
	permit := p.gate.Permit(func() error { return p.verifier.checkGuard(conn) })
	return p.server.Serve(ctx, conn, from, func(ctx context.Context, request []byte) (wirefmt.Status, []byte) {
		if err := permit.Await(ctx); err != nil { // waits while this node may have missed a revocation
			return wirefmt.StatusBusy, []byte(err.Error())
		}
		return p.answer(ctx, from, request)
	})
}

func (p *gossipPort) answer(ctx context.Context, from string, request []byte) (wirefmt.Status, []byte) {
	c := p.consumer.Load()
	if c == nil {
		p.count(&p.stats.InboundIgnored)
		return statusNoConsumer, nil
	}
	reply, err := c.Answer(ctx, from, request)
	refusal, isRefusal := errors.AsType[interface {
		error
		ReplyStatus() wirefmt.Status
	}](err)
	switch {
	case err == nil:
		return wirefmt.StatusOK, reply
	case isRefusal:
		return refusal.ReplyStatus(), []byte(err.Error())
	case ctx.Err() != nil:
		return wirefmt.StatusTimeout, []byte(err.Error())
	}
	return wirefmt.StatusHandlerError, []byte(err.Error())
}
