// Package conns tracks the connections that the dialer has handed to other packages, so that the dialer can close them
// when their path is lost. It also tracks the callbacks that the dialer is waiting for.
package conns

import (
	"maps"
	"net"
	"net/netip"
	"sync"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Route identifies the nodes that a connection depends on. Either name may be empty.
type Route struct {
	Peer string // the remote node
	Home string // the node that relays the connection

	// Watched means that the connection's user closes it when the peer fails, so the dialer must not.
	Watched bool

	// Local and Remote are the endpoint addresses of a connection within one site. They are zero otherwise.
	Local, Remote netip.Addr
}

// LeavesSite reports whether the connection may leave the local site, and so depend on a router's address.
func (w Route) LeavesSite() bool { return !w.Local.IsValid() }

// Open tracks open connections, so that they can be closed when an address changes. The kernel does not notice such a
// change, so their users would otherwise wait for a timeout. The zero value is ready for concurrent use.
//
// Connections are not wrapped, so that package sp keeps direct access to the socket.
type Open struct {
	mu      sync.Mutex
	routes  map[net.Conn]Route
	pruneAt int
}

func socketOf(conn net.Conn) net.Conn {
	if s, ok := conn.(*underlay.Spliced); ok {
		return s.Conn
	}
	return conn
}

func (o *Open) Add(conn net.Conn, route Route) {
	conn = socketOf(conn)
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.routes == nil {
		o.routes = make(map[net.Conn]Route)
	}
	if len(o.routes) >= o.pruneAt {
		// Users do not report closing a connection, so sweep the map whenever its size has doubled.
		maps.DeleteFunc(o.routes, func(conn net.Conn, _ Route) bool { return underlay.IsClosed(conn) })
		o.pruneAt = 2*len(o.routes) + 16
	}
	o.routes[conn] = route
}

func (o *Open) Substitute(conn, standIn net.Conn) {
	conn = socketOf(conn)
	o.mu.Lock()
	defer o.mu.Unlock()
	if route, known := o.routes[conn]; known {
		delete(o.routes, conn)
		o.routes[standIn] = route
	}
}

func (o *Open) Take(chosen func(Route) bool) (taken []net.Conn) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for conn, route := range o.routes {
		if chosen(route) {
			taken = append(taken, conn)
			delete(o.routes, conn)
		}
	}
	return taken
}

// Expected matches inbound connections to the callers that are waiting for their tokens. The zero value is ready for
// concurrent use.
type Expected struct {
	mu      sync.Mutex
	waiting map[wire.Token]chan net.Conn
}

// Expect returns a channel that delivers the connection for token, or nil if the token is already expected. The
// caller must call done, which closes a connection that was delivered but not received.
func (e *Expected) Expect(token wire.Token) (_ <-chan net.Conn, done func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	proof, arrived := token.Proof(), make(chan net.Conn, 1)
	if e.waiting[proof] != nil {
		return nil, func() {}
	}
	if e.waiting == nil {
		e.waiting = make(map[wire.Token]chan net.Conn)
	}
	e.waiting[proof] = arrived
	return arrived, func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.waiting[proof] == arrived {
			delete(e.waiting, proof)
		}
		select {
		case conn := <-arrived:
			_ = conn.Close()
		default:
		}
	}
}

// Arrive delivers a connection that has presented proof. It returns false if no caller expects it.
func (e *Expected) Arrive(proof []byte, conn net.Conn) bool {
	if len(proof) != len(wire.Token{}) {
		return false
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	arrived := e.waiting[wire.Token(proof)]
	if arrived != nil {
		delete(e.waiting, wire.Token(proof))
		arrived <- conn
	}
	return arrived != nil
}
