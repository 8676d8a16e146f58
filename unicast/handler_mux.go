package unicast

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/codec"
	grammar "github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/protocol"
)

// Mux is a Handler and StreamHandler that routes by topic.
//
// A pattern is an exact topic ("orders.create"), a prefix followed by a wildcard ("orders.*"), or "*" for all topics. A
// wildcard that is not at the end matches exactly one dot-separated token ("orders.*.new"). An exact topic takes
// precedence over wildcards. Between two wildcard patterns, the one whose wildcard comes later wins. Plain messages
// have an empty topic. If no pattern matches, the caller gets [ErrNoListener], with similar routes listed in the error
// text.
//
// Its methods are safe for concurrent use, including while messages are being handled.
type Mux struct {
	handlers routes[Handler]
	streams  routes[StreamHandler]
}

// routeChanges is incremented whenever any Mux changes, which invalidates all cached routes.
var routeChanges atomic.Uint64

type routes[H any] struct {
	middleware atomic.Pointer[layer[H]]

	mu        sync.RWMutex
	exact     map[string]H
	wildcards map[string]H
}

// NewMux returns a Mux with no routes.
func NewMux() *Mux {
	return &Mux{
		handlers: routes[Handler]{exact: make(map[string]Handler), wildcards: make(map[string]Handler)},
		streams:  routes[StreamHandler]{exact: make(map[string]StreamHandler), wildcards: make(map[string]StreamHandler)},
	}
}

// Handle passes m through the middleware to the handler of its topic.
func (x *Mux) Handle(ctx context.Context, m Message) ([]byte, error) {
	return x.handle(ctx, x.handlers.middleware.Load(), m)
}

func (x *Mux) handle(ctx context.Context, next *layer[Handler], m Message) ([]byte, error) {
	if next != nil {
		return next.handler.Handle(ctx, m)
	}
	h := x.handlers.find(m.Topic)
	if h == nil {
		return nil, x.handlers.noRoute(m.Topic)
	}
	return h.Handle(ctx, m)
}

// HandleStream passes s through the middleware to the StreamHandler of its topic. Without a
// route it returns ErrNoListener; a Messenger rejects such a stream before it is open.
func (x *Mux) HandleStream(ctx context.Context, s *Stream) error {
	return x.handleStream(ctx, x.streams.middleware.Load(), s)
}

func (x *Mux) handleStream(ctx context.Context, next *layer[StreamHandler], s *Stream) error {
	if next != nil {
		return next.handler.HandleStream(ctx, s)
	}
	h := x.streams.find(s.Topic())
	if h == nil {
		return x.streams.noRoute(s.Topic())
	}
	return h.HandleStream(ctx, s)
}

// Func registers the function f for pattern. It returns the errors of [Mux.Route], and also rejects the
// wildcard syntax of other systems such as NATS and MQTT: "orders.>", "orders/#" and "orders/+".
func (x *Mux) Func(pattern string, f func(ctx context.Context, m Message) ([]byte, error)) error {
	if prefix, found := cutForeignWildcard(pattern); found {
		return fmt.Errorf("unicast: route %q: the only wildcard is *; use %q", pattern, prefix+"*")
	}
	return x.handlers.add(pattern, HandlerFunc(f), f != nil)
}

// Route registers h for pattern. It fails if the pattern is not a valid topic, starts with '$'
// ([ErrReservedTopic]), has a wildcard inside a token, or is already registered.
//
// The characters '>', '#' and '+' are matched literally. [Listen] logs a warning for routes that appear to use
// them as wildcards, and [Mux.Func] rejects such patterns.
func (x *Mux) Route(pattern string, h Handler) error {
	return x.handlers.add(pattern, h, h != nil)
}

// Unroute removes the handler of pattern and reports whether there was one.
// That handler may still be running when Unroute returns.
func (x *Mux) Unroute(pattern string) bool { return x.handlers.remove(pattern) }

// RouteStream registers h for streams whose topic matches pattern. A topic can have both a message handler and
// a stream handler. It returns the errors of [Mux.Route].
func (x *Mux) RouteStream(pattern string, h StreamHandler) error {
	return x.streams.add(pattern, h, h != nil)
}

// UnrouteStream removes the stream handler of pattern and reports whether there was one.
// Open streams continue.
func (x *Mux) UnrouteStream(pattern string) bool { return x.streams.remove(pattern) }

func (r *routes[H]) noRoute(topic string) error {
	return &noRouteError{noListener(topic), topic, r.patterns}
}

func (r *routes[H]) patterns() []string {
	r.mu.RLock()
	all := slices.Collect(maps.Keys(r.exact))
	all = slices.AppendSeq(all, maps.Keys(r.wildcards))
	r.mu.RUnlock()
	slices.Sort(all)
	return all
}

func (r *routes[H]) add(pattern string, h H, given bool) error {
	if err := cmp.Or(userTopic(pattern), grammar.Check(pattern)); err != nil {
		return fmt.Errorf("unicast: route %q: %w", pattern, err)
	}
	if !given {
		return fmt.Errorf("unicast: route %q: no handler given", pattern)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	table := r.tableLocked(pattern)
	if _, taken := table[pattern]; taken {
		return fmt.Errorf("unicast: route %q: already registered", pattern)
	}
	table[pattern] = h
	routeChanges.Add(1)
	return nil
}

func (r *routes[H]) remove(pattern string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	table := r.tableLocked(pattern)
	_, found := table[pattern]
	delete(table, pattern)
	routeChanges.Add(1)
	return found
}

func (r *routes[H]) find(topic string) H {
	h, _ := r.match(topic)
	return h
}

func (r *routes[H]) match(topic string) (best H, chosen string) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if h, ok := r.exact[topic]; ok {
		return h, topic
	}
	for pattern, h := range r.wildcards {
		if grammar.Match(pattern, topic) && (chosen == "" || grammar.Compare(pattern, chosen) < 0) {
			best, chosen = h, pattern
		}
	}
	return best, chosen
}

func (r *routes[H]) tableLocked(pattern string) map[string]H {
	if strings.Contains(pattern, "*") {
		return r.wildcards
	}
	return r.exact
}

func userTopic(topic string) error {
	if protocol.IsReserved(topic) {
		return ErrReservedTopic
	}
	return codec.ValidTopic(topic)
}

// Use adds middleware for all messages, including those for routes that are registered later. Middleware runs
// in the order in which it was added. Use calls each function once to build the chain.
//
// Middleware also sees messages that match no route, for which next returns [ErrNoListener]. The exceptions are
// [Accepted] messages and pushes to a group, which are rejected before the middleware if they have no route.
//
// Streams bypass this middleware; see [Mux.UseStream]. Middleware owns the Body, so once a Mux has middleware,
// [Borrow] takes effect only around the whole Mux and not on individual routes.
func (x *Mux) Use(middleware ...func(next Handler) Handler) {
	for _, wrap := range middleware {
		l := new(layer[Handler])
		l.handler = wrap(HandlerFunc(func(ctx context.Context, m Message) ([]byte, error) {
			return x.handle(ctx, l.next.Load(), m)
		}))
		l.appendTo(&x.handlers.middleware)
	}
}

// UseStream adds middleware for all streams of the Mux, as [Mux.Use] does for messages.
// A stream without a route is rejected before the middleware.
func (x *Mux) UseStream(middleware ...func(next StreamHandler) StreamHandler) {
	for _, wrap := range middleware {
		l := new(layer[StreamHandler])
		l.handler = wrap(StreamHandlerFunc(func(ctx context.Context, s *Stream) error {
			return x.handleStream(ctx, l.next.Load(), s)
		}))
		l.appendTo(&x.streams.middleware)
	}
}

// A layer is one middleware in an append-only linked list.
type layer[H any] struct {
	handler H
	next    atomic.Pointer[layer[H]]
}

func (l *layer[H]) appendTo(list *atomic.Pointer[layer[H]]) {
	for !list.CompareAndSwap(nil, l) {
		list = &list.Load().next
	}
	routeChanges.Add(1)
}

type wrapper interface{ Unwrap() Handler }
