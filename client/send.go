package client

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Send sends a message and waits until the receiver has handled it. If Send returns nil, the handler has succeeded.
//
// to is the name of a node, or a group such as "@workers" or "@role=web", in which case one free member receives the
// message. The body of any message can be up to 1 MiB.
func (c *Client) Send(ctx context.Context, to, topic string, body []byte, opts ...CallOption) error {
	m := newOutgoing(api.KindSend, to, topic, body)
	defer m.release()
	_, err := c.deliver(ctx, m, opts)
	return err
}

// Request is like [Client.Send], but returns the handler's reply.
func (c *Client) Request(ctx context.Context, to, topic string, body []byte, opts ...CallOption) ([]byte, error) {
	m := newOutgoing(api.KindRequest, to, topic, body)
	defer m.release()
	r, err := c.deliver(ctx, m, opts)
	if err != nil {
		return nil, err
	}
	return r.Reply, nil
}

// Push sends a message without waiting for its handler. It returns when the agent has queued the message, which is
// lost if either node crashes. Consecutive pushes to one node arrive in order.
func (c *Client) Push(ctx context.Context, to, topic string, body []byte, opts ...CallOption) error {
	m := newOutgoing(api.KindPush, to, topic, body)
	defer m.release()
	_, err := c.deliver(ctx, m, opts)
	return err
}

// Receipt reports who has received a broadcast or a published message. It is valid even if the call fails.
type Receipt struct {
	// Receivers is the number of live nodes that the message was addressed to. For a published message, each group of
	// subscribers counts as one receiver.
	Receivers int

	// Handled lists the receivers whose handlers have succeeded. It is empty if the call did not wait for them.
	Handled []string

	// Failed has an [*Error] for each receiver that has missed the message, or may have.
	Failed map[string]error

	// The remaining fields are set only by [Client.Publish].

	Nodes  int // nodes with a subscriber outside of groups
	Groups int // groups of subscribers

	// Complete reports whether Failed and Lacking are empty. With [Acked], it is also false if no subscriber has
	// handled the message, unless it is retained and Down is empty.
	Complete bool

	Lacking []string // nodes that did not report their subscribers in time
	Down    []string // subscribing nodes that are listed as failed
	Denied  []string // subscribing nodes that the policy excludes
}

// Broadcast sends a message to all other nodes, and waits until each of them has handled it or failed. If a node has
// missed it, the error matches [ErrIncomplete] and the receipt has the reason.
//
// The message reaches one listener on each node. To reach every process, use [Client.Publish].
func (c *Client) Broadcast(ctx context.Context, topic string, body []byte, opts ...CallOption) (Receipt, error) {
	return c.broadcast(ctx, newOutgoing(api.KindBroadcast, "", topic, body), opts)
}

// BroadcastTo is like [Client.Broadcast], but sends the message only to the members of a group such as "@role=web".
// That includes the local node if it is a member. An empty group is an error.
func (c *Client) BroadcastTo(ctx context.Context, group, topic string, body []byte, opts ...CallOption) (Receipt, error) {
	m := newOutgoing(api.KindBroadcast, group, topic, body)
	if err := valid.Group(group); err != nil {
		return Receipt{}, publicError(ctx, m.rejected(err))
	}
	return c.broadcast(ctx, m, opts)
}

func (c *Client) broadcast(ctx context.Context, m *outgoing, opts []CallOption) (Receipt, error) {
	defer m.release()
	result, err := c.deliver(ctx, m, opts)
	r := result.Receipt
	return Receipt{Receivers: r.Members, Handled: r.Handled, Failed: failures(r.Failed, api.Missed(r.Unreached, m.Alive))}, err
}

// Publish sends a message to all subscribers of the topic, on any node. It returns when the agent has queued the
// message, unless you pass [Acked]. A topic without subscribers is an error only with [RequireSubscribers], or with
// Acked if the message is not retained. With Acked, the error matches [ErrIncomplete] if a subscriber missed it.
//
// Each call takes a round trip to the agent. To publish many messages from one goroutine, use [Client.PublishAsync].
func (c *Client) Publish(ctx context.Context, topic string, body []byte, opts ...CallOption) (Receipt, error) {
	m := newOutgoing(api.KindPublish, "", topic, body)
	defer m.release()
	result, err := c.deliver(ctx, m, opts)
	p := result.Published
	return Receipt{
		Receivers: p.Nodes + p.Groups, Handled: p.Handled, Failed: failures(p.Failed),
		Nodes: p.Nodes, Groups: p.Groups, Complete: p.Complete, Lacking: p.Lacking, Down: p.Down, Denied: p.Denied,
	}, err
}

func failures(sets ...map[string]api.Failure) (errs map[string]error) {
	for _, set := range sets {
		for receiver, f := range set {
			if errs == nil {
				errs = make(map[string]error)
			}
			errs[receiver] = receiverError(f)
		}
	}
	return errs
}

func newOutgoing(kind, to, topic string, body []byte) *outgoing {
	m := outgoingPool.Get().(*outgoing)
	m.Kind, m.Node, m.Topic, m.Body = kind, to, topic, body
	return m
}

// An outgoing is large and, because options get a pointer to it, cannot be on the stack.
var outgoingPool = sync.Pool{New: func() any { return new(outgoing) }}

// release lets m be reused. Calling it is optional.
func (m *outgoing) release() {
	*m = outgoing{}
	outgoingPool.Put(m)
}

func (c *Client) deliver(ctx context.Context, m *outgoing, opts []CallOption) (r api.Result, err error) {
	if err := m.prepare(opts); err != nil {
		return r, publicError(ctx, err)
	}
	var unanswered *agentconn.SharedSession // the latest session that closed without answering the message
	err = c.call(ctx, api.NotDelivered, func(ctx context.Context, session *agentconn.SharedSession) (err error) {
		if unanswered != nil && m.Kind == api.KindOutbox && unanswered.KeyScope(&m.SendOptions) != session.KeyScope(&m.SendOptions) {
			return api.NewFault(api.CodeUnreachable, api.Unknown, "the agent exited before it responded ("+api.Unknown+
				"), and its successor uses another outbox, which does not know the idempotency key; a retry may create a duplicate", nil)
		}
		r, err = session.Deliver(ctx, &m.Delivery)
		if err == nil {
			return withGoAdvice(m.Check(r))
		}
		if f, ok := errors.AsType[*api.Fault](err); ok && m.isRepeatable() && f.Code == api.CodeUnreachable && f.Outcome == api.Unknown {
			unanswered, f.Outcome = session, api.NotDelivered // makes await retry; the outcome is corrected below
		}
		return err
	})
	if e, ok := errors.AsType[*Error](err); ok && unanswered != nil && e.outcome == api.NotDelivered {
		e.outcome = api.Unknown
		e.Message = fmt.Sprintf("%s to %s failed (%s): the agent did not respond to it, and no retry has succeeded (%s); "+
			"it is safe to repeat the same call", m.Kind, m.Node, api.Unknown, e.Code)
	}
	if m.reportNode != nil {
		*m.reportNode = m.Node
		if m.Group() != "" {
			*m.reportNode = r.Member
		}
	}
	return r, err
}

// isRepeatable reports whether the message may be sent again after an unknown outcome. The key of a send or request is
// not enough, because the receiver may be the agent itself, which forgets such keys when it restarts.
func (m *outgoing) isRepeatable() bool {
	if m.Kind == api.KindOutbox {
		return m.Key != ""
	}
	return m.Idempotent
}
