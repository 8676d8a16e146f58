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
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/unicast"
)

// A listener query asks an agent whether a topic has a listener. It is used for calls that get no response from the
// receiver: pushes, and messages stored in the outbox.
//
// The request is "KIND TOPIC". The reply is "yes", or "no" followed by similar topics, each preceded by a zero byte.
// Any other reply, or an error, means that the answer is unknown: services that embed Parley do not support
// the query.
const queryTopic = protocol.TopicListener

// groupQueryTopic is the listener query for a message to a group. The request has a zero byte and the group's name
// appended.
const groupQueryTopic = protocol.TopicListenerGroup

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

func parseQuery(body []byte) (kind, topic, group string, ok bool) {
	kind, topic, ok = strings.Cut(string(body), " ")
	topic, group, hasGroup := strings.Cut(topic, "\x00")
	return kind, topic, group, ok && codec.ValidTopic(topic) == nil && (!hasGroup || valid.Group(group) == nil)
}

const (
	queryTimeout    = 2 * time.Second
	queryRoundTrips = 4                      // minimum timeout in round trips; enough to open a connection
	queryInterval   = 100 * time.Millisecond // polling interval of a call that waits for a listener
	yesTTL          = time.Second            // how long "yes" is cached, so that a stream of pushes needs few queries
	noAnswerTTL     = 30 * time.Second       // how long the lack of an answer is cached, so that it delays few calls
	maxRoutes       = 4096
)

// answerQuery answers a listener query. It reveals only topics that the policy allows the peer to use.
func (a *Agent) answerQuery(ctx context.Context, from string, body []byte) ([]byte, error) {
	kind, topic, group, ok := parseQuery(body)
	if !ok || !friend.Of(a.Mail).Allows(ctx, kind, topic) {
		return nil, nil
	}
	missing := a.hub.Check(kind, group, topic)
	if missing == nil {
		return []byte("yes"), nil
	}
	if kind == api.KindPush || kind == api.KindOutbox { // count the miss here, because the mailbox will not see these messages under their topic
		friend.Of(a.parts).Status().NoListener(from, topic)
	}
	var reply strings.Builder
	reply.WriteString("no")
	for _, near := range missing.Near {
		if friend.Of(a.Mail).Allows(ctx, kind, near) {
			reply.WriteString("\x00" + near)
		}
	}
	return []byte(reply.String()), nil
}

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
	until    time.Time
	listened bool // the topic had a listener at this or an earlier instance

	missing *hub.NoListenerError // the cached answer if it was "no", else nil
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

// queryListener returns an error if the target reports that the topic has no listener. It uses at most half of the
// time left in ctx. With to.Wait it bypasses the cache.
func (n *Node) queryListener(ctx context.Context, kind string, to api.SendOptions) *hub.NoListenerError {
	peer, err := n.Cluster.Lookup(to.Node, unicast.ServiceRep)
	if err != nil || protocol.IsReserved(to.Topic) {
		return nil // the call itself will report these errors
	}
	r := route{to.Node, kind, to.Topic}
	state := n.routes.get(r)
	if !to.Wait && state.instance == peer.Instance && time.Now().Before(state.until) {
		return state.missing
	}
	full := max(queryTimeout, queryRoundTrips*friend.Of(n.Mail).RoundTrip(to.Node))
	timeout := full
	if end, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(end)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	begun := time.Now()
	reply, err := friend.Of(n.Mail).RequestReserved(ctx, to.Node, queryTopic, queryBody(kind, to.Topic, ""))
	if missing := parseQueryReply(to.Topic, reply); missing != nil {
		if state.listened {
			missing.Near = nil // not a typo: the peer has restarted and forgotten the topic
		}
		// For a stored message "no" causes only a warning, so cache it to avoid a round trip per message.
		if kind == api.KindOutbox && len(missing.Near) == 0 {
			n.routes.set(r, routeState{peer.Instance, time.Now().Add(min(time.Since(begun), yesTTL)), state.listened, missing})
		}
		return missing
	}
	switch {
	case string(reply) == "yes":
		n.routes.set(r, routeState{peer.Instance, time.Now().Add(yesTTL), true, nil})
	case errors.Is(err, context.Canceled), ctx.Err() != nil && timeout < full:
		// A cancelled call or a shortened timeout proves nothing about the peer, so cache nothing.
	default:
		n.routes.set(r, routeState{peer.Instance, time.Now().Add(noAnswerTTL), state.listened, nil})
	}
	return nil
}

// retryUntilListening runs call. If to.Wait is set, it also waits and retries when there is no listener, the group is
// empty or the node is shutting down. The retries may use three quarters of ctx's timeout or of the message's TTL,
// whichever is shorter, measured from begun. After that, it returns the last rejection.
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
			if ctx.Err() == context.Canceled { // cancelled by the caller rather than timed out
				return ctx.Err()
			}
			return err
		}
		if ttl > 0 {
			to.TTL = max(ttl-time.Since(begun), 1)
		}
	}
}

// isStopping reports whether a call failed because the receiver is in some phase of its shutdown.
func isStopping(err error) bool {
	return errors.Is(err, unicast.ErrClosing) || errors.Is(err, cluster.ErrNoService) || errors.Is(err, cluster.ErrLeft)
}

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
