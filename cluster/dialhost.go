package cluster

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
)

// dialHost is a Node as a dial.Cluster.
type dialHost struct{ n *Node }

func (h dialHost) Self() *roster.Record               { return h.n.record(h.n.key) }
func (h dialHost) Record(key string) *roster.Record   { return h.n.record(key) }
func (h dialHost) Current(name string) *roster.Record { return h.n.current(name) }
func (h dialHost) Live() []*roster.Record             { return h.n.live() }
func (h dialHost) AgeOf(t time.Time) time.Duration    { return h.n.homes.ageOf(t) }
func (h dialHost) MayBeHome(r *roster.Record) bool    { return h.n.verifier.mayBeHome(r) }

func (h dialHost) Homes(leaf *roster.Record) []dial.Home { return h.n.presence.homesOf(leaf) }

func (h dialHost) Port(number uint16) func(context.Context, net.Conn) { return h.n.dialer.port(number) }

func (h dialHost) CloseConns(chosen func(conns.Way) bool) { h.n.dialer.closeConns(chosen) }

func (h dialHost) SendToLeaf(leaf *roster.Record, msg []byte) bool {
	h.n.mu.RLock()
	defer h.n.mu.RUnlock()
	conns := h.n.dialer.controlConnsToLocked(leaf)
	for _, conn := range conns {
		conn.Send(wire.FrameMsg, wire.Addressed(leaf.Key, msg))
	}
	return len(conns) > 0 || h.n.table.Get(leaf.Key).Alive()
}

func (h dialHost) Now(member string) time.Time { return h.n.presence.timeAt(member) }

func (h dialHost) VerifySeal(name string, seal []byte, purpose string, message ...[]byte) error {
	return h.n.verifier.verifySeal(name, seal, purpose, message...)
}

func (h dialHost) CheckCopy(request wire.ConnectRequest, to *roster.Record) error {
	n := h.n
	if n.identity == nil {
		return nil
	}
	// A copied connection may outlast the certificate that its connect request was sealed with.
	if _, err := n.identity.Sealer(request.Seal); err != nil && !h.isRenewed(request.From, err) {
		return err
	}
	// The target may have renewed its certificate too, so its latest record counts.
	if now := n.record(to.Key); now != nil {
		if err := n.verifier.certificateError(now); err != nil && !isUnknownCertificate(err) {
			return err
		}
	}
	if to.Leaf {
		return n.homeServer.checkOwnRole()
	}
	return nil
}

// isRenewed reports whether err is only the expiry of a certificate whose owner has a valid one now.
func (h dialHost) isRenewed(name string, err error) bool {
	r := h.n.current(name)
	return errors.Is(err, identity.ErrExpired) && r != nil && h.n.verifier.certificateError(r) == nil
}

func (h dialHost) Guard(end func(), check func() error) (release func()) {
	return h.n.verifier.guard(&ender{end}, check)
}

// ender adapts a function to the closer that verifier.guard takes. It is a struct because a func cannot be a map key.
type ender struct{ end func() }

func (e *ender) Close() { e.end() }
