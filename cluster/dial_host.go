package cluster

import (
	"context"
	"errors"
	"net"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/friend"
)

// dialHost implements dial.Cluster.
type dialHost struct {
	*roster.Roster
	*homeconn.Set
	dialer *dialer
}

func (h dialHost) Port(number uint16) func(context.Context, net.Conn) { return h.dialer.port(number) }
func (h dialHost) CloseConns(chosen func(conns.Route) bool)           { h.dialer.CloseConns(chosen) }

func (h dialHost) Homes(leaf *roster.Record) (homes []dial.Home) {
	h.RLock()
	defer h.RUnlock()
	h.CheckLocked()
	for _, hc := range h.ViaLocked(leaf.Key) {
		homes = append(homes, dial.Home{Name: hc.Name, RoundTrip: hc.RoundTrip(), Late: hc.IsLate()})
	}
	return homes
}

func (h dialHost) SendToLeaf(leaf *roster.Record, msg []byte) bool {
	h.RLock()
	defer h.RUnlock()
	routes := h.RoutesLocked(leaf.Key)
	for _, conn := range routes {
		conn.Send(wire.FrameMsg, wire.Addressed(leaf.Key, msg))
	}
	return len(routes) > 0 || h.Table.Get(leaf.Key).Alive()
}

func (h dialHost) VerifySeal(name string, seal []byte, purpose string, message ...[]byte) error {
	return h.dialer.verifier.verifySeal(name, seal, purpose, message...)
}

func (h dialHost) CheckRelay(request wire.ConnectRequest, to *roster.Record) error {
	if h.dialer.identity == nil {
		return nil
	}
	// Accept an expired certificate if the caller has renewed it, because a relayed connection may outlive the
	// certificate that signed its connect request.
	if _, err := friend.Of(h.dialer.identity).Sealer(request.Seal); err != nil && !h.isRenewed(request.From, err) {
		return err
	}
	// The target may also have renewed its certificate, so check its latest record.
	if now := h.Record(to.Key); now != nil {
		if err := h.CertificateError(now); err != nil && !isUnknownCertificate(err) {
			return err
		}
	}
	if to.Leaf {
		return h.CheckOwnRole()
	}
	return nil
}

func (h dialHost) isRenewed(name string, err error) bool {
	r := h.Current(name)
	return errors.Is(err, identity.ErrExpired) && r != nil && h.CertificateError(r) == nil
}

func (h dialHost) Guard(end func(), check func() error) (release func()) {
	return h.dialer.verifier.guard(&funcCloser{end}, check)
}

// funcCloser adapts a function to closer. It is a struct because guard uses the closer as a map key.
type funcCloser struct{ end func() }

func (e *funcCloser) Close() { e.end() }
