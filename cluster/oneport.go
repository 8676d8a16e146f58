package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/ports"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/underlay"
)

// ways makes and accepts the connections between nodes that are not memberlist's: to services (this file), to
// leaves (callback.go), and tethers (tether.go). It is the node's underlay.Router. Each of its fields is safe for
// concurrent use by itself.
//
// Connections to services pass through the gossip port. A dial names the instance and the advertised port in a
// preamble. The mailbox is always shared, so its dials wait for no answer and cost no round trip.
type ways struct {
	node      *Node
	ports     ports.Table
	conns     conns.Open     // of mailboxes and sockets
	expected  conns.Expected // call-backs and dial backs
	callsSeen callsSeen
	callBacks chan struct{} // a token for each that is being dialed
	aliases   sync.Map      // alias by the member's name
}

func newWays(n *Node) *ways { return &ways{node: n, callBacks: make(chan struct{}, maxCallBacks)} }

// DialService connects to a service of a live member by the best way: through its gossip port, by a call-back
// if it is a leaf, or else at the advertised address. The result carries the service's bare bytes; TLS and SP are up to
// the caller. ctx bounds only the dial.
//
// Errors: [*LookupError], [ErrClosed], network errors, the cause of ctx.
func (n *Node) DialService(ctx context.Context, node, service string) (net.Conn, error) {
	at, err := await.Fetched(ctx, n, node, func() (Endpoint, error) { return n.Lookup(node, service) })
	if err != nil {
		return nil, err
	}
	conn, err := n.ways.Dial(ctx, node, service, at.HostPort())
	if err == underlay.ErrDirect {
		conn, err = n.transport.Network.DialContext(ctx, at.HostPort())
	}
	if err != nil {
		return nil, fmt.Errorf("cluster: dial %s of %s: %w", service, node, err)
	}
	return conn, nil
}

// SharePort lets other nodes reach a port of this host through the gossip port, until stop is called. It is for
// services that another process serves at [Node.BindHost]; sockets of package sp share what they offer by themselves.
//
// A firewall that hides the port does not protect it any more, so share only services that authenticate their peers.
func (n *Node) SharePort(port uint16) (stop func()) { return n.ways.shareForeign(port) }

// Router returns the ways to the services of other nodes.
//
// Deprecated:
// It is for Parley's own packages. Use Dial and Listen of a parley.Node, or [Node.DialService].
func (n *Node) Router() underlay.Router { return n.ways }

// shareForeign shares a port that another process serves.
func (w *ways) shareForeign(port uint16) (stop func()) { return w.ports.ShareForeign(port) }

// expect returns the connection that will bring the proof of token, unless done is called first.
func (w *ways) expect(token wire.Token) (arrived <-chan net.Conn, done func()) {
	return w.expected.Expect(token)
}

// track lets closeConns find a connection.
func (w *ways) track(conn net.Conn, way conns.Way) { w.conns.Add(conn, way) }

// Share implements underlay.Router.
func (w *ways) Share(ln net.Listener) net.Listener { return w.ports.Share(ln) }

// Substitute implements underlay.Substituter.
func (w *ways) Substitute(conn, standIn net.Conn) {
	if s, ok := conn.(*underlay.Spliced); ok {
		conn = s.Conn
	}
	w.conns.Substitute(conn, standIn)
}

// Dial implements underlay.Router.
func (w *ways) Dial(ctx context.Context, node, service, address string) (net.Conn, error) {
	n := w.node
	n.mu.RLock()
	r := n.find(node)
	n.mu.RUnlock()
	to, _ := netip.ParseAddrPort(address)
	if r == nil || !wire.HasOnePort(r.Instance) || to.Addr() != r.Addr.Addr() {
		return nil, underlay.ErrDirect
	}
	if at := r.Endpoint(service); at.URL != "" && at.HostPort() != address {
		return nil, underlay.ErrDirect // a Directory around this node has its own idea
	}
	port := wire.Port{Instance: r.Instance, Number: to.Port(), Confirm: !isMailbox(service)}
	switch {
	case r.Key != n.key:
		return w.dialPort(ctx, r, port)
	case port.Number == underlay.PortConnections: // no socket is bound to it
		return w.dialOwnGossipPort(ctx, port)
	}
	return w.dialOwnPort(ctx, port.Number)
}

func isMailbox(service string) bool {
	return service == underlay.ServiceCalls || service == underlay.ServicePushes
}

// dialPort connects to a port of another instance.
func (w *ways) dialPort(ctx context.Context, r *roster.Record, port wire.Port) (net.Conn, error) {
	if r.Leaf {
		return w.dialLeaf(ctx, r, port.Number)
	}
	conn, err := w.dialWithPreamble(ctx, w.dialAddr(r), wire.Preamble(wire.PreamblePort, port.Append(nil)))
	if err != nil {
		return nil, err
	}
	w.conns.Add(conn, conns.Way{Peer: r.Name})
	if !port.Confirm {
		return conn, nil
	}
	if err := awaitAccepted(ctx, conn); err != nil {
		return nil, err
	}
	return conn, nil
}

// dialWithPreamble connects to a gossip address, and waits for no answer.
func (w *ways) dialWithPreamble(ctx context.Context, addr netip.AddrPort, preamble []byte) (net.Conn, error) {
	conn, err := w.node.transport.DialForPreamble(ctx, addr, false)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write(preamble); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

var errPortHungUp = errors.New("the gossip port hung up: the node has restarted, is starting, or is overloaded")

// awaitAccepted reads the answer to a wire.Port. It closes conn after an error.
func awaitAccepted(ctx context.Context, conn net.Conn) error {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	var answer [1]byte
	_, err := io.ReadFull(conn, answer[:])
	switch {
	case !stop():
		err = context.Cause(ctx)
	case err == nil && answer[0] == wire.Accepted:
		return nil
	case err == nil && answer[0] == wire.NotShared:
		err = underlay.ErrDirect
	case err == nil && answer[0] == wire.NoWay:
		err = errNoWay
	case err == nil && answer[0] == wire.HomeBusy:
		err = errHomeBusy
	default:
		err = errPortHungUp
	}
	_ = conn.Close()
	return err
}

// dialOwnPort connects to a port of this host.
func (w *ways) dialOwnPort(ctx context.Context, port uint16) (net.Conn, error) {
	return w.node.transport.Network.DialContext(ctx, w.ownAddr(port).String())
}

// dialOwnGossipPort connects to a shared port of this node as another node would. port.Confirm is set.
func (w *ways) dialOwnGossipPort(ctx context.Context, port wire.Port) (net.Conn, error) {
	gossip := w.ownAddr(w.node.transport.Bound.Port())
	conn, err := w.dialWithPreamble(ctx, gossip, wire.Preamble(wire.PreamblePort, port.Append(nil)))
	if err != nil {
		return nil, err
	}
	if err := awaitAccepted(ctx, conn); err != nil {
		return nil, err
	}
	return conn, nil
}

// ownAddr returns where this node reaches a port of its host. The advertised address may lead there only from outside.
func (w *ways) ownAddr(port uint16) netip.AddrPort {
	host := w.node.transport.Bound.Addr()
	if host.IsUnspecified() {
		host = netip.AddrFrom4([4]byte{127, 0, 0, 1}) // a wildcard of IPv6 takes IPv4 too
	}
	return netip.AddrPortFrom(host, port)
}

// handlePreamble takes a connection to the gossip port that is not for gossip. ctx ends with the transport.
func (w *ways) handlePreamble(ctx context.Context, conn net.Conn, kind byte, body []byte) {
	n := w.node
	switch kind {
	case wire.PreambleSplice:
		n.guests.serveSplice(ctx, conn, body)
		return
	case wire.PreambleToken:
		if w.expected.Arrive(body, conn) {
			return
		}
	case wire.PreamblePort:
		if port, err := wire.ParsePort(body); err == nil {
			w.conns.Add(conn, conns.Way{})
			w.servePort(ctx, conn, port)
			return
		}
		n.count(&n.stats.StreamsRefused)
	}
	_ = conn.Close()
}

// servePort passes conn to a shared port of this node, or closes it.
func (w *ways) servePort(ctx context.Context, conn net.Conn, port wire.Port) {
	if port.Instance != w.node.instance { // for an earlier instance at this address
		_ = conn.Close()
		return
	}
	listener, foreign := w.ports.Find(port.Number)
	shared := listener != nil || foreign || w.isMailboxPort(port.Number)
	if port.Confirm {
		answer := byte(wire.NotShared)
		if shared {
			answer = wire.Accepted
		}
		_, _ = conn.Write([]byte{answer}) // a failure shows at the next read
	}
	switch {
	case listener != nil:
		listener.Give(conn, ctx.Done())
	case shared:
		w.forward(ctx, conn, port.Number)
	default:
		_ = conn.Close()
	}
}

// isMailboxPort reports whether the mailbox is advertised at a port of this host. A mailbox whose Directory hides
// Node.Router has not shared it, and peers come through the gossip port all the same.
func (w *ways) isMailboxPort(port uint16) bool {
	own := w.node.record(w.node.key)
	at := netip.AddrPortFrom(own.Addr.Addr(), port).String()
	return own.Endpoint(underlay.ServiceCalls).HostPort() == at || own.Endpoint(underlay.ServicePushes).HostPort() == at
}

// forwardTime bounds the dial of a port on this host.
const forwardTime = 10 * time.Second

// forward copies between conn and a port that another process serves, until either ends. It closes conn.
func (w *ways) forward(ctx context.Context, conn net.Conn, port uint16) {
	n := w.node
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	if !n.transport.Forwards.Acquire(ctx, conn.RemoteAddr(), 1) {
		n.quiet.Warn("rejected a connection for another process: too many pass through the gossip port", "limit", mlnet.MaxForwards)
		return
	}
	dialing, stop := context.WithTimeout(ctx, forwardTime)
	defer stop()
	local, err := w.dialOwnPort(dialing, port)
	if err != nil {
		n.quiet.Warn("cannot pass a connection on to a shared port", "port", port, "err", err)
		return
	}
	context.AfterFunc(ctx, func() { _ = local.Close() })
	underlay.Splice(conn, local, io.Copy)
}

// closeConns closes the chosen connections of mailboxes and sockets, whose users then dial again. Node.mu may be held.
func (w *ways) closeConns(chosen func(conns.Way) bool) {
	if taken := w.conns.Take(chosen); len(taken) > 0 {
		w.node.spawn(func() { // Close waits for reads and writes under way
			for _, conn := range taken {
				_ = conn.Close()
			}
		})
	}
}

// closeStranded closes the connections to an instance that has moved, and those of a leaf that has failed.
// previous is the instance's record before r, or nil. Node.mu is held.
func (w *ways) closeStranded(previous, r *roster.Record) {
	n := w.node
	if previous == nil || r.Key == n.key || r.Observer || n.isReplaced(r) {
		return
	}
	moved := !r.Leaf && r.Addr != previous.Addr
	lostLeaf := r.Leaf && !n.publisher.saysLeaf() && previous.Alive() && r.Status == roster.Failed
	if !moved && !lostLeaf {
		return
	}
	w.closeConns(func(way conns.Way) bool { return way.Peer == r.Name || way.Home == r.Name })
	n.vouching.hangUpOn(r.Name)
}

// locate translates memberlist's address of an instance.
func (n *Node) locate(key, addr string) string {
	if r := n.record(key); r != nil && r.Addr != r.FirstAddr && addr == r.FirstAddr.String() {
		return r.Addr.String()
	}
	return addr
}
