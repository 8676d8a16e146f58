package netconn

import (
	"context"
	"net"
	"slices"
)

// noPort is a placeholder for addresses that must have the form host:port.
const noPort = "0"

// Dialer returns a replacement for net.Dialer.DialContext that connects to listeners with the given name. Use
// it with HTTP, WebSocket, database and SSH clients.
//
// The host part of the address is a node, as in "node2:5432", or a group, as in "~db:5432" or "@db:5432". The
// port is optional and does not affect the destination. The network must be "tcp", "tcp4", "tcp6" or "parley".
//
// The returned connections have the methods of [*Conn]. Their RemoteAddr consists of the node that accepted
// the connection and the given port, so dialing that address reaches the same member again. The errors are the
// same as those of [Network.Dial].
//
// With x/crypto/ssh, pass a connection to ssh.NewClientConn; package knownhosts then looks up the key under the
// node's name. With pgx, set DialFunc to the returned function and, to prevent a DNS lookup, set LookupFunc to a
// function that returns its host unchanged.
func (n *Network) Dialer(listener string) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, kind, address string) (net.Conn, error) {
		host, port, err := net.SplitHostPort(address)
		if err != nil {
			host, port = address, noPort // an invalid name is rejected by n.dial
		}
		target := targetOfHost(host)
		if !slices.Contains([]string{"tcp", "tcp4", "tcp6", network}, kind) {
			return nil, n.dialFailed(target, listener, net.UnknownNetworkError(kind))
		}
		c, err := n.dial(ctx, route{target: target}, listener)
		if err != nil {
			return nil, err
		}
		return withPort(c, port), nil
	}
}

// WithPorts wraps a listener from [Network.Listen] for servers that call net.SplitHostPort, as
// httputil.ReverseProxy does for X-Forwarded-For. The addresses of the accepted connections have the form
// "node2:0" and are not of type [*Addr]. [Caller] still works.
func WithPorts(ln net.Listener) net.Listener { return portListener{ln} }

type portListener struct{ net.Listener }

func (l portListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if c, ok := conn.(*Conn); ok {
		return withPort(c, noPort), nil
	}
	return conn, err
}

type portConn struct {
	*Conn
	near, far portAddr
}

func withPort(c *Conn, remotePort string) *portConn {
	return &portConn{
		Conn: c,
		near: portAddr{net.JoinHostPort(c.local.Node, noPort), &c.remote},
		far:  portAddr{net.JoinHostPort(c.remote.Node, remotePort), &c.remote},
	}
}

func (c *portConn) LocalAddr() net.Addr  { return &c.near }
func (c *portConn) RemoteAddr() net.Addr { return &c.far }

type portAddr struct {
	text   string
	remote *Addr // the peer's address, for Caller
}

func (*portAddr) Network() string  { return network }
func (a *portAddr) String() string { return a.text }
