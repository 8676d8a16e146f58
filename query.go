package parley

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/fanout"
	"github.com/parley-mesh/parley/internal/friend"
)

// AllNodes makes [AskAll] address the whole cluster. An empty group is an error, so that an unset variable never does.
const AllNodes = "*"

// ErrSkipped is the cause of the error that [AskAll] yields for a node that it did not send to, because
// QueryOptions.FailFast or the context had stopped the query.
var ErrSkipped = fanout.ErrSkipped

// defaultQueryTimeout matches the default of unicast.Config.Timeout.
const defaultQueryTimeout = 10 * time.Second

// QueryOptions configures [AskAll]. The zero value selects the defaults.
type QueryOptions struct {
	// Parallel is the maximum number of concurrent requests, and therefore of replies in memory. The default is 32.
	Parallel int

	// FailFast starts no further request after a node has failed. Running requests still finish. A node that is
	// known to be down counts as a failure, so no request is sent at all in that case.
	FailFast bool

	// Timeout limits each request, from the moment it starts. The default is Config.Mail.Timeout, or 10 s.
	Timeout time.Duration

	// Codec encodes the request and decodes the replies. The default is JSON. Use [codec.Raw] for the output of
	// commands.
	Codec codec.Codec
}

// Reply is one node's answer to [AskAll].
type Reply[T any] struct {
	Node  string
	Value T // the zero T if the node failed
}

// AskAll is like [Ask], but sends req to every member of a group, such as "@web" or "@role=web", or to [AllNodes].
// That includes n itself if it is a member. It returns an iterator that yields the replies as they arrive:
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
// failed, or that left in the last 30 seconds. If there is no such node, or the query is invalid, the iterator yields
// a single error with an empty Reply.Node.
//
// The nodes are determined when the loop starts, and are asked in order of their names. Each loop over the iterator
// sends the requests again. Leaving the loop, or canceling ctx, cancels the running requests. A deadline of ctx limits
// the whole query; prefer QueryOptions.Timeout, with which unresponsive nodes do not use up the time of the others.
//
// The call options, such as [Idempotent], apply to each request.
func AskAll[Res, Req any](ctx context.Context, n *Node, group, topic string, req Req, opts QueryOptions, call ...CallOption) iter.Seq2[Reply[Res], error] {
	c := cmp.Or[codec.Codec](opts.Codec, codec.JSON{})
	body, marshalErr := c.Marshal(req)
	ask := func(ctx context.Context, node string) (Res, error) {
		return askEncoded[Res](ctx, n.Mail, c, node, topic, body, call)
	}
	return func(yield func(Reply[Res], error) bool) {
		plan, err := fanout.Plan{}, marshalErr
		if err == nil {
			plan, err = n.planQuery(ctx, group, opts)
		}
		if err != nil {
			yield(Reply[Res]{}, requestNotSent(group, err))
			return
		}
		for r := range fanout.Run(ctx, plan, ask) {
			if r.Err != nil && !errors.As(r.Err, new(*Error)) { // the node was down or skipped
				r.Err = requestNotSent(r.Node, r.Err)
			}
			if !yield(Reply[Res]{Node: r.Node, Value: r.Value}, r.Err) {
				return
			}
		}
	}
}

func (n *Node) planQuery(ctx context.Context, group string, opts QueryOptions) (plan fanout.Plan, err error) {
	switch {
	case opts.Parallel < 0 || opts.Timeout < 0:
		return plan, fmt.Errorf("QueryOptions has Parallel %d and Timeout %v; neither may be negative", opts.Parallel, opts.Timeout)
	case group == "":
		return plan, errors.New(`the group is empty; use a group such as "@web", or parley.AllNodes`)
	case group == AllNodes:
		group = ""
	}
	plan = fanout.Plan{
		Parallel: cmp.Or(opts.Parallel, fanout.DefaultParallel),
		Timeout:  cmp.Or(opts.Timeout, n.cfg.Mail.Timeout, defaultQueryTimeout),
		FailFast: opts.FailFast,
	}
	ctx, cancel := context.WithTimeout(ctx, plan.Timeout)
	defer cancel()
	plan.Nodes, plan.Unreached, err = friend.Of(n.Broadcast).Audience(ctx, group)
	return plan, err
}
