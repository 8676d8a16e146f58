package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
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
// The agent runs the query, so the query stops if the agent exits. The nodes that may have been asked then have an
// unknown outcome, and the others fail with [ErrSkipped].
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
		query, err := c.openQuery(ctx, q)
		if err != nil {
			yield(Reply{}, err)
			return
		}
		// Receive on another goroutine, because the loop body may close the client, which waits for the query.
		var receiving sync.WaitGroup
		defer receiving.Wait()
		defer cancel()
		receiving.Go(func() {
			defer c.calls.leave()
			defer context.AfterFunc(c.accepting, query.Drain)()
			query.Receive(ctx)
		})
		query.Report(ctx, func(r api.Reply) bool { return yield(Reply{Node: r.Node, Body: r.Body}, c.replyError(ctx, q, r)) })
	}
}

func (c *Client) newQuery(target, topic string, body []byte, opts []CallOption) (api.Query, error) {
	m := newOutgoing(api.KindRequest, target, topic, body)
	m.query = &api.Query{Timeout: c.timeout}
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

// openQuery waits for the agent as any call does. If it succeeds, the caller must call c.calls.leave.
func (c *Client) openQuery(ctx context.Context, q api.Query) (query *agentconn.Query, err error) {
	connecting, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	err = c.await(connecting, api.NotDelivered, func(context.Context, *agentconn.SharedSession) (err error) {
		if !c.calls.enter() {
			return api.NewFault(api.CodeCanceled, api.NotDelivered, "the client is closed", nil)
		}
		query, err = c.link.OpenQuery(ctx, q)
		if err != nil {
			c.calls.leave()
		}
		return err
	})
	return query, err
}

var nodeTimeoutAdvice = api.Advise("increase client.NodeTimeout, or check that node with %s", api.Command("ping"))

func (c *Client) replyError(ctx context.Context, q api.Query, r api.Reply) error {
	f := r.Fault
	switch {
	case f == nil:
		return nil
	case r.IsSkipped():
		return newError(f.Code, f.Outcome, f.Message, errors.Join(ErrSkipped, errors.Unwrap(c.callError(ctx, f))))
	case f.Code == api.CodeTimeout && (q.TTL == 0 || f.Outcome == api.Unknown): // otherwise its TTL may have expired
		f = f.WithAdvice(nodeTimeoutAdvice) // the agent's advice is for a single request
	}
	return c.callError(ctx, f)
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
