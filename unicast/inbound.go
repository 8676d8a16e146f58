package unicast

import (
	"net"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/once"
	"github.com/parley-mesh/parley/unicast/internal/series"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// inboundConn is the state of one inbound connection.
type inboundConn struct {
	relayed atomic.Pointer[net.Addr]    // a passedOn, if a relay splices the connection
	sender  atomic.Pointer[instanceKey] // of its first authenticated call

	handlers     chan struct{} // a token for each of the user's calls at its handler; see awaitTurn
	makeHandlers sync.Once

	// Only the goroutine that reads the connection uses these. If another takes over from a slow
	// handler, it runs no call inline until that handler has returned.
	calls    []*knownRoute
	run      once.Run      // of the call at its handler
	contexts []wait.Lazy   // for the next calls
	pushes   []*knownRoute // by the index of their short frames
	lane     *lane
	start    series.Start
	base     uint64 // see codec.Definition
	shorts   uint64 // short frames so far
	wholes   uint64 // other pushes so far
	block    []byte // see own

	intake *intake // nil: not needed yet
}

func inboundConnOf(in *sp.Inbound) *inboundConn {
	v := in.Session()
	if v == nil {
		// The message has no connection to remember anything on.
		return new(inboundConn)
	}
	if conn, ok := v.Load().(*inboundConn); ok {
		return conn
	}
	v.CompareAndSwap(nil, new(inboundConn))
	return v.Load().(*inboundConn)
}

// noteSender records whose connection it is. env is authenticated.
func (conn *inboundConn) noteSender(env *codec.Envelope) {
	if conn.sender.Load() == nil {
		conn.sender.Store(&instanceKey{env.From, env.ID.Instance()})
	}
}

func (conn *inboundConn) isOf(key instanceKey) bool {
	sender := conn.sender.Load()
	return sender != nil && *sender == key
}

// tryTurn is awaitTurn without waiting.
func (conn *inboundConn) tryTurn(inFlight int) bool {
	conn.makeHandlers.Do(func() { conn.handlers = make(chan struct{}, inFlight) })
	select {
	case conn.handlers <- struct{}{}:
		return true
	default:
		return false
	}
}

func (conn *inboundConn) endTurn() { <-conn.handlers }
