package parley

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/messaging/fanout"
	"github.com/parley-mesh/parley/internal/messaging/queries"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// AllNodes makes [AskAll] address the whole cluster. An empty target is an error, so that an unset variable cannot
// address every node by accident.
const AllNodes = "*"

// ErrSkipped is the cause of the error that [AskAll] yields for a node that it did not send to, because
// QueryOptions.FailFast, QueryOptions.Parallel or the context had stopped the query.
var ErrSkipped = fanout.ErrSkipped

const defaultQueryTimeout = 10 * time.Second

// QueryOptions configures [AskAll]. The zero value selects the defaults.
type QueryOptions struct {
	// Parallel is the maximum number of concurrent requests, and therefore of replies in memory. The default is 32.
	//
	// If it is set, it also limits the handlers that run concurrently. A node whose outcome is unknown, as after a
	// timeout, keeps its slot until its handler has finished. If the node cannot confirm that, the query stops.
	Parallel int

	// AliveOnly omits the nodes that have failed or left, instead of reporting them as errors.
	AliveOnly bool

	// FailFast starts no further request after a node has failed. Running requests still finish. A node that is
	// known to be down counts as a failure, so no request is sent at all in that case.
	FailFast bool

	// Timeout limits each request, from the moment it starts. The default is Config.Mail.Timeout, or 10 s.
	Timeout time.Duration

	// Codec encodes the request and decodes the replies. The default is [Config.Codec]. Use [codec.Raw] for the
	// output of commands.
	Codec codec.Codec
}

// Reply is one node's answer to [AskAll].
type Reply[T any] struct {
	Node  string
	Value T // the zero T if the node failed
}

// AskAll is like [Ask], but sends req to many nodes. The target is a group such as "@web" or "@role=web", a list of
// names such as "web1,web2", or [AllNodes]. It may include n itself. AskAll returns an iterator that yields the
// replies as they arrive:
//
//	for reply, err := range parley.AskAll[Load](ctx, node, "@role=web", "load", struct{}{}, parley.QueryOptions{}) {
//		if err != nil {
//			log.Print(err)
//			continue
//		}
//		fmt.Println(reply.Node, reply.Value)
//	}
//
// Every addressed node appears exactly once, with its reply or an [*Error]. That includes nodes that are listed as
// failed, or that left in the last 30 seconds. If there is no such node, a name is unknown, or the query is invalid,
// the iterator yields a single error with an empty Reply.Node. If n cannot find out who else is addressed, as on a leaf
// without a home, there is an additional error whose Reply.Node is the target.
//
// The nodes are determined when the loop starts, and are asked in the order of the list, or else of their names. Each
// loop over the iterator sends the requests again. Leaving the loop, or canceling ctx, cancels the running requests,
// but a handler that has started runs to its end or its own timeout.
//
// A deadline of ctx limits the whole query; prefer QueryOptions.Timeout, with which unresponsive nodes do not use up the
// time of the others.
//
// The call options, such as [Idempotent], apply to each request.
func AskAll[Res, Req any](ctx context.Context, n *Node, target, topic string, req Req, opts QueryOptions, call ...CallOption) iter.Seq2[Reply[Res], error] {
	c := cmp.Or(opts.Codec, n.cfg.Codec)
	body, marshalErr := c.Marshal(req)
	ask := func(ctx context.Context, node string) (Res, error) {
		return askEncoded[Res](ctx, n.Mail, c, node, topic, body, call)
	}
	return func(yield func(Reply[Res], error) bool) {
		plan, err := fanout.Plan{}, marshalErr
		if err == nil {
			plan, err = n.planQuery(ctx, target, opts)
		}
		if err != nil {
			yield(Reply[Res]{}, requestNotSent(target, err))
			return
		}
		id, headers := queries.NewID(codec.HeadersFrom(ctx))
		if opts.Parallel > 0 {
			plan.Watcher = n.queryWatcher(id, plan.Timeout)
		}
		var starter fanout.Starter[Res]
		if len(call) == 0 {
			starter = queryStarter[Res](n.Mail, c, topic, body, plan.Timeout)
		}
		for r := range fanout.RunWith(codec.WithHeaders(ctx, headers), plan, starter, ask) {
			if r.Err != nil && !errors.As(r.Err, new(*Error)) { // the node was down or skipped
				r.Err = requestNotSent(r.Node, r.Err)
			}
			if !yield(Reply[Res]{Node: r.Node, Value: r.Value}, r.Err) {
				return
			}
		}
	}
}

func queryStarter[Res any](mail *unicast.Messenger, c codec.Codec, topic string, body []byte, timeout time.Duration) fanout.Starter[Res] {
	return fanout.Starter[Res]{
		Start: func(ctx context.Context, node string, call *wiring.Call, then wiring.Completion, b *flush.Batch) bool {
			return friend.Of(mail).Start(ctx, call, codec.KindRequest, node, topic, body, timeout, wiring.CallOptions{}, then, b)
		},
		Finish: func(_ context.Context, node string, reply []byte, err error) (Res, error) {
			return decodeReply[Res](c, node, topic, reply, err)
		},
	}
}

func (n *Node) planQuery(ctx context.Context, target string, opts QueryOptions) (plan fanout.Plan, err error) {
	if opts.Parallel < 0 || opts.Timeout < 0 {
		return plan, fmt.Errorf("QueryOptions has Parallel %d and Timeout %v; neither may be negative", opts.Parallel, opts.Timeout)
	}
	if err := queries.CheckHeaders(codec.HeadersFrom(ctx)); err != nil {
		return plan, err
	}
	to, err := queries.ParseTarget(target)
	if err != nil {
		return plan, fmt.Errorf(`the target must be a group such as "@web", node names, or parley.AllNodes: %w`, err)
	}
	plan = fanout.Plan{
		Parallel: cmp.Or(opts.Parallel, fanout.DefaultParallel),
		Timeout:  cmp.Or(opts.Timeout, n.cfg.Mail.Timeout, defaultQueryTimeout),
		FailFast: opts.FailFast,
	}
	ctx, cancel := context.WithTimeout(ctx, plan.Timeout)
	defer cancel()
	audience, err := n.audience(ctx, to, opts.AliveOnly)
	plan.Nodes, plan.Unreached = audience.Nodes, audience.Unreached
	return plan, err
}

func (n *Node) queryWatcher(id string, timeout time.Duration) *fanout.Watcher {
	return &fanout.Watcher{
		MayBeRunning: func(err error) bool {
			e, ok := errors.AsType[*Error](err)
			return ok && e.Outcome == unicast.Unknown
		},
		AwaitEnd: func(ctx context.Context, node string) error {
			_, err := queries.AwaitFinished(ctx, timeout, func(ctx context.Context) ([]byte, error) {
				return n.queryState(ctx, node, []byte(id))
			})
			return err
		},
	}
}

func (n *Node) queryState(ctx context.Context, node string, id []byte) ([]byte, error) {
	return friend.Of(n.Mail).RequestReserved(ctx, node, protocol.TopicQuery, id)
}

func (n *Node) audience(ctx context.Context, to queries.Target, onlyAlive bool) (a queries.Audience, err error) {
	if to.Names != nil {
		a, err = n.namedAudience(ctx, to.Names)
	} else {
		a.Nodes, a.Unreached, err = friend.Of(n.Broadcast).Audience(ctx, to.Group)
		a.Ignored = n.leftLongAgo(to.Group, a)
	}
	// A leaf without a home lists every node that it cannot reach as failed, although that node may be running.
	if err != nil || !onlyAlive || friend.Of(n.Cluster).IsCutOff() {
		return a, err
	}
	for node, cause := range a.Unreached {
		if isDown(cause) {
			delete(a.Unreached, node)
			a.Ignored = append(a.Ignored, node)
		}
	}
	slices.Sort(a.Ignored)
	if len(a.Nodes)+len(a.Unreached) == 0 {
		return a, queries.ErrAllDown
	}
	return a, nil
}

// isDown distinguishes a node that has failed or left from one that could not be looked up.
func isDown(cause error) bool {
	return !errors.Is(cause, cluster.ErrNotFetched) && !errors.Is(cause, wiring.ErrPartialView)
}

// leftLongAgo returns the former members of group that are still listed, but are not part of a.
func (n *Node) leftLongAgo(group string, a queries.Audience) []string {
	former := friend.Of(n.Cluster).Expected(group, math.MaxInt64)
	maps.DeleteFunc(former, func(node string, cause error) bool {
		return !errors.Is(cause, cluster.ErrLeft) || a.Unreached[node] != nil || slices.Contains(a.Nodes, node)
	})
	return slices.Sorted(maps.Keys(former))
}

// namedAudience looks up nodes by name. It fails if one is unknown, so that a typo does not start half of a rollout.
func (n *Node) namedAudience(ctx context.Context, names []string) (queries.Audience, error) {
	areKnown := true
	for _, name := range names {
		_, err := n.Cluster.Lookup(name, unicast.ServiceRep) // a leaf then asks its homes for all names in one round trip
		areKnown = areKnown && err == nil
	}
	if areKnown {
		return queries.Audience{Nodes: names, Unreached: make(map[string]error)}, nil
	}
	a := queries.Audience{Unreached: make(map[string]error)}
	for _, name := range names {
		_, err := await.Fetched(ctx, n.Cluster, name, func() (cluster.Endpoint, error) { return n.Cluster.Lookup(name, unicast.ServiceRep) })
		switch {
		case err == nil, errors.Is(err, cluster.ErrNoService): // the request itself will report that the node accepts no messages
			a.Nodes = append(a.Nodes, name)
		case errors.Is(err, cluster.ErrUnknownNode), errors.Is(err, cluster.ErrClosed):
			return queries.Audience{}, err
		default:
			a.Unreached[name] = err
		}
	}
	return a, nil
}
