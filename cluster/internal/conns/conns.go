// Package conns tracks the connections that the dialer has handed to other packages, so that it can close them when
// their path is lost, and the callbacks that it is waiting for.
package conns

import (
	"maps"
	"net"
	"net/netip"
	"sync"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Route names the nodes that a connection depends on. Either may be empty.
type Route struct {
	Peer string // at the far end
	Home string // that splices it

	// Watched says that its user ends it when the peer has failed, and nothing else may do so.
	Watched bool

	// Local and Remote are the ends of a connection within one site, and else zero.
	Local, Remote netip.Addr
}

// LeavesSite reports whether the connection may depend on the address of a router.
func (w Route) LeavesSite() bool { return !w.Local.IsValid() }

// Open holds connections until their users have closed them. When an address changes, nothing tells the kernel, and
// the users would wait for their own timeouts. The zero value is ready for concurrent use.
//
// The connections are not wrapped, so that package sp keeps its direct access to the socket.
type Open struct {
	mu      sync.Mutex
	routes  map[net.Conn]Route
	pruneAt int
}

// socketOf returns conn without the mark of a splice.
func socketOf(conn net.Conn) net.Conn {
	if s, ok := conn.(*underlay.Spliced); ok {
		return s.Conn
	}
	return conn
}

// Add remembers conn.
func (o *Open) Add(conn net.Conn, route Route) {
	conn = socketOf(conn)
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.routes == nil {
		o.routes = make(map[net.Conn]Route)
	}
	if len(o.routes) >= o.pruneAt {
		// Users close their connections without a word, so the map is swept whenever it has doubled.
		maps.DeleteFunc(o.routes, func(conn net.Conn, _ Route) bool { return underlay.IsClosed(conn) })
		o.pruneAt = 2*len(o.routes) + 16
	}
	o.routes[conn] = route
}

// Substitute remembers standIn in the place of conn.
func (o *Open) Substitute(conn, standIn net.Conn) {
	conn = socketOf(conn)
	o.mu.Lock()
	defer o.mu.Unlock()
	if route, known := o.routes[conn]; known {
		delete(o.routes, conn)
		o.routes[standIn] = route
	}
}

// Take forgets and returns the connections whose way is chosen.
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

// Expected pairs arriving connections with the tokens that they prove. The zero value is ready for concurrent use.
type Expected struct {
	mu      sync.Mutex
	waiting map[wire.Token]chan net.Conn
}

// Expect returns where the connection for token arrives, or nil if it is expected already. The caller must call
// done, which closes a connection that was not received.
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

// Arrive passes on a connection that has shown proof. It reports false if none is expected.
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
