package agent

import (
	"cmp"
	"context"
	"errors"
	"math"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast"
)

// A listener query asks an agent whether a topic has a listener. It serves the calls that get
// no answer of their own: a push, and storing a message in the outbox.
//
// The request is "KIND TOPIC". The reply is "yes", or "no" followed by the near topics, each
// after a zero byte. Any other reply, and any error, means that the peer does not say:
// services that embed Parley and older agents do not know the query.
const queryTopic = protocol.TopicListener

// groupQueryTopic is queryTopic for a message to a group, whose name follows the topic after a zero byte.
// It is a topic of its own, so that an older agent rejects the query and does not answer for the whole node.
const groupQueryTopic = protocol.TopicListenerGroup

// queryFor returns the topic of the listener query for a message to group, which may be empty.
func queryFor(group string) string {
	if group == "" {
		return queryTopic
	}
	return groupQueryTopic
}

func queryBody(kind, topic, group string) []byte {
	if group != "" {
		topic += "\x00" + group
	}
	return []byte(kind + " " + topic)
}

// parseQuery is the inverse of queryBody.
func parseQuery(body []byte) (kind, topic, group string, ok bool) {
	kind, topic, ok = strings.Cut(string(body), " ")
	topic, group, hasGroup := strings.Cut(topic, "\x00")
	return kind, topic, group, ok && codec.ValidTopic(topic) == nil && (!hasGroup || codec.ValidGroup(group) == nil)
}

const (
	queryTimeout    = 2 * time.Second
	queryRoundTrips = 4                      // a far peer gets so many round trips, enough for a new connection
	queryInterval   = 100 * time.Millisecond // between the queries of a call that waits for a listener
	yesTTL          = time.Second            // a stream of pushes costs one query in this time
	noAnswerTTL     = 30 * time.Second       // a peer that does not say delays one call in this time
	maxRoutes       = 4096
)

// answerQuery answers a listener query. A peer learns only of topics that its policy allows it.
func (a *Agent) answerQuery(ctx context.Context, from string, body []byte) ([]byte, error) {
	kind, topic, group, ok := parseQuery(body)
	if !ok || !a.Mail.Allows(ctx, kind, topic) {
		return nil, nil
	}
	missing := a.hub.Check(kind, group, topic)
	if missing == nil {
		return []byte("yes"), nil
	}
	if kind == api.KindPush || kind == api.KindOutbox { // the mailbox will not see these under their topic
		a.parts.Status.NoListener(from, topic)
	}
	reply := "no"
	for _, near := range missing.Near {
		if a.Mail.Allows(ctx, kind, near) {
			reply += "\x00" + near
		}
	}
	return []byte(reply), nil
}

// parseQueryReply returns the rejection in a reply, or nil if the reply is not "no".
func parseQueryReply(topic string, reply []byte) *hub.NoListenerError {
	fields := strings.SplitN(string(reply), "\x00", hub.MaxNear+2)
	if fields[0] != "no" {
		return nil
	}
	e := &hub.NoListenerError{Topic: topic}
	for _, near := range fields[1:min(len(fields), hub.MaxNear+1)] {
		if codec.ValidTopic(near) == nil {
			e.Near = append(e.Near, near)
		}
	}
	return e
}

// routeCache remembers the results of listener queries. The zero value is empty.
type routeCache struct {
	mu     sync.Mutex
	routes map[route]routeState
}

type route struct{ node, kind, topic string }

type routeState struct {
	instance uint64
	until    time.Time // that instance is not asked again before
	listened bool      // some instance had a listener

	missing *hub.NoListenerError // the answer until then; nil unless it was "no"
}

func (c *routeCache) get(r route) routeState {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.routes[r]
}

func (c *routeCache) set(r route, s routeState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.routes == nil || len(c.routes) >= maxRoutes {
		c.routes = make(map[route]routeState)
	}
	c.routes[r] = s
}

// queryListener returns an error if the target says that the topic has no listener. It takes
// at most half of the time that ctx has left. A call that waits does not rely on earlier results.
func (n *Node) queryListener(ctx context.Context, kind string, to api.SendOptions) *hub.NoListenerError {
	peer, err := n.Cluster.Lookup(to.Node, unicast.ServiceRep)
	if err != nil || protocol.IsReserved(to.Topic) {
		return nil // the call itself reports these
	}
	r := route{to.Node, kind, to.Topic}
	state := n.routes.get(r)
	if !to.Wait && state.instance == peer.Instance && time.Now().Before(state.until) {
		return state.missing
	}
	full := max(queryTimeout, queryRoundTrips*n.Mail.RoundTrip(to.Node))
	timeout := full
	if end, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(end)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	begun := time.Now()
	reply, err := n.Mail.RequestReserved(ctx, to.Node, queryTopic, queryBody(kind, to.Topic, ""))
	if missing := parseQueryReply(to.Topic, reply); missing != nil {
		if state.listened {
			missing.Near = nil // the peer has restarted and forgotten the topic
		}
		if kind == api.KindOutbox && len(missing.Near) == 0 { // it only warns, and must not cost each message a round trip
			n.routes.set(r, routeState{peer.Instance, time.Now().Add(min(time.Since(begun), yesTTL)), state.listened, missing})
		}
		return missing
	}
	switch {
	case string(reply) == "yes":
		n.routes.set(r, routeState{peer.Instance, time.Now().Add(yesTTL), true, nil})
	case errors.Is(err, context.Canceled), ctx.Err() != nil && timeout < full:
		// One caller's haste says nothing about the peer.
	default:
		n.routes.set(r, routeState{peer.Instance, time.Now().Add(noAnswerTTL), state.listened, nil})
	}
	return nil
}

// retryUntilListening makes a call. With to.Wait it repeats a call that found no listener or member, or a node
// that is stopping, once there may be one.
// It waits for three quarters of the time of ctx or of the time to live, counted from begun, and then returns the rejection.
func (n *Node) retryUntilListening(ctx context.Context, kind string, to api.SendOptions, begun time.Time, call func(api.SendOptions) error) error {
	if !to.Wait {
		return call(to)
	}
	ttl := to.TTL
	limit := cmp.Or(ttl, math.MaxInt64)
	if end, ok := ctx.Deadline(); ok {
		limit = min(limit, end.Sub(begun))
	}
	ctx, cancel := context.WithDeadline(ctx, begun.Add(limit-limit/4))
	defer cancel()
	for {
		err := call(to)
		missing := errors.Is(err, unicast.ErrNoListener) || errors.Is(err, cluster.ErrEmptyGroup) || errors.Is(err, cluster.ErrNotFetched)
		if !missing && !isStopping(err) || outcomeOf(err) != api.NotDelivered {
			return err
		}
		if !n.awaitListener(ctx, kind, to) {
			if ctx.Err() == context.Canceled { // the caller gave up, and its time was not over
				return ctx.Err()
			}
			return err
		}
		if ttl > 0 {
			to.TTL = max(ttl-time.Since(begun), 1)
		}
	}
}

// isStopping reports whether a call has failed at one of the steps of a node's stop: the node rejects
// calls while its stored jobs finish, then withdraws its mailbox, and then leaves.
func isStopping(err error) bool {
	return errors.Is(err, unicast.ErrClosing) || errors.Is(err, cluster.ErrNoService) || errors.Is(err, cluster.ErrLeft)
}

// awaitListener waits while the target is away or says that the topic has no listener.
// It returns false when ctx ends first.
func (n *Node) awaitListener(ctx context.Context, kind string, to api.SendOptions) bool {
	for {
		select {
		case <-time.After(queryInterval):
		case <-ctx.Done():
			return false
		}
		if n.Cluster.WaitForNode(ctx, to.Node, unicast.ServiceRep) != nil {
			return false
		}
		if n.queryListener(ctx, kind, to) == nil {
			return ctx.Err() == nil
		}
	}
}
