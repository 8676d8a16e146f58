package unicast

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
)

const (
	maxQueryID         = 64   // bytes
	maxFinishedQueries = 4096 // results remembered; callers poll within a second after the handler returns
)

// queryTable records the state of the handlers that queries have started, so that a caller that has stopped waiting
// for a reply can find out when the handler finishes. See protocol.HeaderQuery. The zero value is ready to use.
type queryTable struct {
	mu      sync.Mutex
	running map[queryKey]int // bounded by the number of running handlers

	// finished is a ring, in which next is the position to write. Polls are rare, so they search it.
	finished []finishedQuery
	next     int
}

type finishedQuery struct {
	queryKey
	state string
}

type queryKey struct{ from, id string }

func queryIDOf(env *wirefmt.Envelope) string {
	if env.Headers.IsZero() || env.Kind != codec.KindRequest || isJob(env) {
		return ""
	}
	if id := env.Headers.Get(protocol.HeaderQuery); len(id) <= maxQueryID {
		return id
	}
	return ""
}

func (m *Messenger) callQueryHandler(ctx context.Context, h Handler, env *wirefmt.Envelope, msg Message, id string) ([]byte, error) {
	key, state := queryKey{env.From, id}, protocol.QueryFailed // recorded if the handler panics
	m.queries.begin(key)
	defer func() { m.queries.end(key, state) }()

	msg.Headers = withoutHeader(msg.Headers, protocol.HeaderQuery)
	outliveCaller := HandlerFunc(func(caller context.Context, msg Message) ([]byte, error) {
		work, cancel := context.WithCancelCause(context.WithoutCancel(caller))
		defer cancel(nil)
		defer context.AfterFunc(m.ctx, func() { cancel(context.Cause(m.ctx)) })()
		return handleWithin(wiring.WithQuery(work, caller), h, m.cfg.HandleTimeout, msg)
	})
	reply, err := handleWithin(ctx, outliveCaller, timeout.None, msg)
	if err == nil {
		state = protocol.QuerySucceeded
	} else if errors.Is(err, ErrNoResult) {
		state = protocol.QueryUnknown
	}
	return reply, err
}

func withoutHeader(h codec.Headers, name string) codec.Headers {
	var pairs []string
	for other, value := range h.All() {
		if other != name {
			pairs = append(pairs, other, value)
		}
	}
	rest, _ := codec.NewHeaders(pairs...) // a subset of valid headers is valid
	return rest
}

func (t *queryTable) begin(key queryKey) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running == nil {
		t.running = make(map[queryKey]int)
	}
	t.running[key]++
}

func (t *queryTable) end(key queryKey, state string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.running[key]--
	if t.running[key] == 0 {
		delete(t.running, key)
	}
	if len(t.finished) < maxFinishedQueries {
		t.finished = append(t.finished, finishedQuery{})
	}
	t.finished[t.next] = finishedQuery{key, state}
	t.next = (t.next + 1) % maxFinishedQueries
}

func (t *queryTable) answer(_ context.Context, from string, id []byte) ([]byte, error) {
	key := queryKey{from, string(id)}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running[key] > 0 {
		return []byte(protocol.QueryRunning), nil
	}
	for _, part := range [][]finishedQuery{t.finished[:t.next], t.finished[t.next:]} {
		for _, q := range slices.Backward(part) {
			if q.queryKey == key {
				return []byte(q.state), nil
			}
		}
	}
	return []byte(protocol.QueryUnknown), nil
}
