package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/messaging/queries"
)

// AllNodes makes [Client.RequestAll] address the whole cluster. An empty target is an error, so that an unset
// variable cannot address every node by accident.
const AllNodes = "*"

// Reply is one node's answer to [Client.RequestAll].
type Reply struct {
	Node string
	Body []byte // nil if the node has failed
}

// RequestAll is like [Client.Request], but sends the request to many nodes. The target is a group such as "@web" or
// "@role=web", a list of names such as "web1,web2", or [AllNodes]. It may include the local node. RequestAll returns an
// iterator that yields the replies as they arrive.
//
// Every addressed node appears exactly once, with its reply or an [*Error], even if the agent exits or ctx is done
// during the query. That includes nodes that are listed as failed, or that left in the last 30 seconds. If no node is
// addressed, a name is unknown, or the query is invalid, the iterator yields a single error with an empty Reply.Node.
// If the agent cannot determine all addressed nodes, there is an additional error whose Reply.Node is the target.
//
// The nodes are determined when the loop starts, and each loop over the iterator sends the requests again. Leaving
// the loop cancels the running requests, but a handler that has started runs to completion. A deadline on ctx limits
// the whole query; prefer [NodeTimeout], so that unresponsive nodes do not use up the time of the others.
//
// [Parallel], [FailFast] and [AliveOnly] control the query. The options of Request, such as [Wait], apply to each node.
func (c *Client) RequestAll(ctx context.Context, target, topic string, body []byte, opts ...CallOption) iter.Seq2[Reply, error] {
	return func(yield func(Reply, error) bool) {
		q, err := c.newQuery(target, topic, body, opts)
		if err != nil {
			yield(Reply{}, publicError(ctx, err))
			return
		}
		ctx, cancel := untilClosed(ctx, c.open)
		defer cancel()
		ctx, interrupt := context.WithCancelCause(ctx)
		defer interrupt(nil)
		audience, err := c.audience(ctx, q)
		if err != nil {
			yield(Reply{}, err)
			return
		}
		request := func(nodeCtx context.Context, d api.Delivery) (api.Result, error) {
			return c.requestNode(ctx, nodeCtx, d)
		}
		for r := range q.Run(ctx, audience, request) {
			if !yield(Reply{Node: r.Node, Body: r.Body}, replyError(r)) {
				return
			}
			if c.open.Err() != nil {
				interrupt(ErrClosed) // untilClosed cancels asynchronously, possibly after the next request has started
			}
		}
	}
}

func (c *Client) newQuery(target, topic string, body []byte, opts []CallOption) (api.Query, error) {
	m := newOutgoing(api.KindRequest, "", topic, body)
	m.query = &api.Query{Timeout: c.timeout}
	if target != AllNodes {
		m.Node = target
	}
	_, invalid := queries.ParseTarget(target)
	if invalid != nil {
		invalid = fmt.Errorf(`RequestAll needs a group such as "@web", node names, or client.AllNodes: %w`, invalid)
	}
	if err := cmp.Or(invalid, m.apply(opts)); err != nil {
		return api.Query{}, m.rejected(err)
	}
	q := *m.query
	q.SendOptions, q.Headers, q.Body = m.SendOptions, m.Headers, m.Body
	return q, withGoAdvice(q.Check())
}

func (c *Client) audience(ctx context.Context, q api.Query) (a api.Audience, err error) {
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	err = c.call(ctx, api.NotDelivered, func(ctx context.Context, session *agentconn.SharedSession) (err error) {
		a, err = session.Audience(ctx, q.SendOptions)
		return err
	})
	return a, err
}

// requestNode makes one request of a query. ctx is queryCtx with the node's timeout. The error is an *Error.
func (c *Client) requestNode(queryCtx, ctx context.Context, d api.Delivery) (r api.Result, err error) {
	err = c.call(ctx, api.NotDelivered, func(ctx context.Context, session *agentconn.SharedSession) (err error) {
		r, err = session.Deliver(ctx, &d)
		if f, ok := errors.AsType[*api.Fault](err); ok && f.Code == api.CodeTimeout && isNearDeadline(ctx) && !isNearDeadline(queryCtx) {
			return f.WithAdvice(nodeTimeoutAdvice) // the agent does not know that the request is part of a query
		}
		return err
	})
	if errors.Is(err, context.DeadlineExceeded) && isNearDeadline(queryCtx) {
		<-queryCtx.Done() // the agent times out early; wait, so that no new request starts just before the deadline
	}
	return r, err
}

var nodeTimeoutAdvice = api.Advise("increase client.NodeTimeout, or check that node with %s", api.Command("ping"))

// isNearDeadline reports whether the deadline of ctx is so close that the agent has already given up.
func isNearDeadline(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ok && time.Until(deadline) <= reserve
}

func replyError(r api.Reply) error {
	f := r.Fault
	if f == nil {
		return nil
	}
	if e, isFromRequest := errors.AsType[*Error](f); isFromRequest {
		return e
	}
	return newError(f.Code, f.Outcome, f.In(api.GoClient).Message, f.Unwrap()) // the node was down or skipped
}

// Parallel limits RequestAll to n concurrent requests, and therefore to n replies in memory. n must be from 1 to 1024.
// The default is 32.
//
// The option also limits the handlers that run concurrently. A node whose outcome is unknown, as after a timeout, keeps
// its slot until its handler has finished. If the node cannot confirm that, the query stops.
func Parallel(n int) CallOption {
	return queryOption("Parallel", func(q *api.Query) error {
		if n < 1 {
			return fmt.Errorf("client.Parallel is %d; it must be from 1 to %d", n, api.MaxParallel)
		}
		q.Parallel = n
		return nil
	})
}

// FailFast makes RequestAll start no further request after a node has failed. Running requests still finish, and the
// remaining nodes fail with [ErrSkipped]. A node that is known to be down counts as a failure, so no request is sent at
// all in that case.
func FailFast() CallOption {
	return queryOption("FailFast", func(q *api.Query) error {
		q.FailFast = true
		return nil
	})
}

// NodeTimeout limits each request of RequestAll to d, from the moment it starts. The default is [Config.Timeout].
func NodeTimeout(d time.Duration) CallOption {
	return queryOption("NodeTimeout", func(q *api.Query) error {
		if d <= 0 {
			return fmt.Errorf("client.NodeTimeout is %v; it must be positive", d)
		}
		q.Timeout = d
		return nil
	})
}

func queryOption(name string, set func(*api.Query) error) CallOption {
	return CallOption{func(m *outgoing) error {
		if m.query == nil {
			return fmt.Errorf("client.%s is only for RequestAll", name)
		}
		return set(m.query)
	}}
}
