package underlay

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"
)

// The services of a node's mailbox. Every node that has one port takes them there.
const (
	ServiceCalls  = "unicast-rep"
	ServicePushes = "unicast-pull"
)

// Router carries the connections to services through the gossip port, and to nodes that cannot be dialed.
type Router interface {
	// Dial connects to a service that node has advertised at address, which is "ip:port". After ErrDirect the
	// caller dials address itself.
	Dial(ctx context.Context, node, service, address string) (net.Conn, error)

	// Share returns a listener that also accepts the connections for ln's port that come by those ways.
	// Closing it closes ln.
	Share(ln net.Listener) net.Listener
}

// Substituter is a Router that closes the connections it has dialed when their way is lost, as after a change of address.
type Substituter interface {
	// Substitute makes it close standIn instead of conn, which has gone to another process.
	Substitute(conn, standIn net.Conn)
}

// ErrDirect means that a service is reached only at its own port.
var ErrDirect = errors.New("the service is not shared through the gossip port")

// Spliced is a connection that ends at a third node or a proxy, which copies its bytes.
type Spliced struct {
	net.Conn
	OnwardRoundTrip time.Duration // the round trip from there on, which the kernel does not see
	Via             string        // the name of that node; "" for a proxy
	Home            bool          // it is a home, which connects to a leaf
}

// CloseWrite ends the sending direction.
func (s *Spliced) CloseWrite() error { return CloseWrite(s.Conn) }

// HalfCloser is a connection that can close its sending direction.
type HalfCloser interface{ CloseWrite() error }

var _ HalfCloser = (*Spliced)(nil)

// CloseWrite ends the sending direction of conn, or else returns errors.ErrUnsupported.
func CloseWrite(conn net.Conn) error {
	if half, ok := conn.(HalfCloser); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// ClosedConn is a stream of a Network that can report whether this end has closed it.
type ClosedConn interface{ IsClosed() bool }

// IsClosed reports whether this end has closed a connection that a Network made.
// A connection that cannot tell counts as closed.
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
