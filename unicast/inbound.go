package unicast

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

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

// awaitTurn waits until fewer than Config.InFlight calls of the connection are at the user's handler.
// Only the call waits, so the connection is read on and other classes of traffic pass it. The wait counts
// against the time of env. After true, endTurn must follow.
func (m *Messenger) awaitTurn(ctx context.Context, conn *inboundConn, env *codec.Envelope, in *sp.Inbound) bool {
	if conn.tryTurn(m.cfg.InFlight) {
		return true
	}
	in.Detach()
	due := time.Now().Add(m.cfg.handlingTime(env.Timeout))
	expiry := time.NewTimer(time.Until(due))
	defer expiry.Stop()
	select {
	case conn.handlers <- struct{}{}:
		env.Timeout = max(time.Until(due), time.Millisecond)
		return true
	case <-expiry.C:
		// The caller has given up by now.
	case <-ctx.Done():
	}
	return false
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

// knownRoute is what a connection's messages of one kind and topic have in common. While its rules are
// in force, they need no check of certificate, policy or receiver, and no search for their handler.
type knownRoute struct {
	template codec.Template // of calls
	rules    rules          // zero: it was not checked
	handle   HandlerFunc
	borrows  bool           // see Borrow
	msg      Message        // without id and body
	env      codec.Envelope // of the first message, without its body
}

// rules identify the state of the Muxes, and that of the policy and the revocations.
type rules struct {
	muxes    uint64
	identity <-chan struct{}
}

func (m *Messenger) rules() rules {
	r := rules{muxes: 1 + routeChanges.Load()}
	if id := m.cfg.identity; id != nil {
		r.identity = id.Changed()
	}
	return r
}

// maxCallRoutes bounds the search in onRequest. Calls to further topics take the general way.
const maxCallRoutes = 16

// addCallRoute opens the fast way for calls like env. The general way has checked its sender's
// certificate, the policy and the receiver, and has handled it.
func (m *Messenger) addCallRoute(conn *inboundConn, env *codec.Envelope, in *sp.Inbound, checked rules) {
	if env.Kind == codec.KindPing || reservedTopic(env.Topic) || env.Extras != (codec.Extras{}) || !env.Headers.IsZero() || conn.relayed.Load() != nil {
		// The fast way knows only a user's direct calls, without options or headers.
		return
	}
	if m.hasStarter.Load() {
		if h, _ := find(m.handler, env.Topic); isStarter(h) { // it has a startRoute, and its Handle must not run inline
			return
		}
	}
	conn.calls = slices.DeleteFunc(conn.calls, func(r *knownRoute) bool {
		return r.rules != checked || r.env.Kind == env.Kind && r.env.Topic == env.Topic
	})
	if len(conn.calls) < maxCallRoutes {
		r := &knownRoute{env: *env}
		r.template, _ = codec.NewTemplate(*env) // it has been decoded
		m.resolveRoute(r, in, checked)
		conn.calls = append(conn.calls, r)
	}
}

// resolveRoute completes r, whose message has passed all checks since checked was read.
func (m *Messenger) resolveRoute(r *knownRoute, in *sp.Inbound, checked rules) {
	r.env.Body = nil
	r.msg.fill(&r.env, in)
	if r.msg.Via == "" { // the general way counts relayed messages
		r.rules = checked
	}
	h, borrows := find(m.handler, r.env.Topic)
	f, isFunc := h.(HandlerFunc) // calling it directly saves a copy of each Message
	if !isFunc {
		f = h.Handle
	}
	r.handle, r.borrows = f, borrows
	if t := m.handedOff.takerFor(h); t != nil && r.env.Kind == codec.KindPush {
		r.borrows = false
		r.handle = func(ctx context.Context, msg Message) ([]byte, error) {
			m.handedOff.give(ctx, t, msg)
			return nil, errHandedOff
		}
	}
}

// find returns the handler to call for topic, and whether it borrows bodies.
// It stops at a Mux that has middleware, or no route.
func find(h Handler, topic string) (found Handler, borrows bool) {
	for {
		switch x := h.(type) {
		case *Mux:
			next := x.handlers.find(topic)
			if next == nil || x.handlers.middleware.Load() != nil {
				return x, borrows
			}
			h = next
		case borrowed:
			h, borrows = x.Handler, true
		default:
			return h, borrows
		}
	}
}
