package underlay

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"
)

// The services of a node's Messenger. Every node that shares its gossip port accepts them there.
const (
	ServiceCalls  = "unicast-rep"
	ServicePushes = "unicast-pull"
)

// Router routes connections to services through the gossip port, and to nodes that cannot be dialed directly.
type Router interface {
	// Dial connects to a service that node has advertised at address, which is "ip:port". After ErrDirect, the caller
	// must dial address itself.
	Dial(ctx context.Context, node, service, address string) (net.Conn, error)

	// Share returns a listener that also accepts the connections for ln's port that arrive through the Router.
	// Closing it closes ln.
	Share(ln net.Listener) net.Listener
}

// NodeRouter is the Router of a cluster node.
type NodeRouter interface {
	Paths
	Lineages
	Inspector
	Substituter
}

// Substituter is a Router that closes the connections it has dialed when their route is lost, as after a change of
// address.
type Substituter interface {
	// Substitute makes the Router close standIn instead of conn, which has been passed to another process.
	Substitute(conn, standIn net.Conn)
}

// ErrDirect means that a service can be reached only at its own port.
var ErrDirect = errors.New("the service is not shared through the gossip port")

// Spliced is a connection that terminates at a relay or proxy, which forwards its bytes.
type Spliced struct {
	net.Conn
	OnwardRoundTrip time.Duration // round-trip time beyond the relay, which the kernel cannot measure
	Via             string        // name of the relay; "" for a proxy
	Home            bool          // the relay is a home of the destination, which is a leaf
}

func (s *Spliced) CloseWrite() error { return CloseWrite(s.Conn) }

type HalfCloser interface{ CloseWrite() error }

var _ HalfCloser = (*Spliced)(nil)

func CloseWrite(conn net.Conn) error {
	if half, ok := conn.(HalfCloser); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

type ClosedConn interface{ IsClosed() bool }

// IsClosed reports whether this side has closed a connection that a Network made. A connection that cannot report
// this counts as closed.
func IsClosed(conn net.Conn) bool {
	switch c := conn.(type) {
	case *Spliced:
		return IsClosed(c.Conn)
	case ClosedConn:
		return c.IsClosed()
	case syscall.Conn:
		raw, err := c.SyscallConn()
		return err != nil || raw.Control(func(uintptr) {}) != nil
	}
	return true
}
