package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Message is a received message. The handler owns its Body and Headers.
type Message struct {
	ID string // the same for every redelivery of a stored message

	// Kind reports how the message was sent: "send", "request", "push", "broadcast", "outbox" for a stored message,
	// "publish", or "kept" for a retained message that was published before the subscription started.
	Kind string

	From    string // the sending node
	Proven  bool   // whether From is authenticated
	Topic   string
	Group   string // the group that the message was sent to, if any
	Headers map[string]string
	Body    []byte

	// Attempt is the number of this attempt at a stored message, from 1. Attempts that a crash or shutdown may have
	// interrupted are counted, but those that returned [ErrNotNow] are not. It is 0 for other messages.
	Attempt int

	// JobID is the ID that [Client.Put] or its equivalent returned for a stored message. It is empty for other
	// messages, and if the sender does not report it.
	JobID string
}

// Handler handles a message for [Client.Listen]. Its reply is the response to a request, or the result of a job that
// was stored with [KeepResult], and can be up to 1 MiB. For other messages, the reply is ignored.
//
// An error or a panic fails only this message. The sender receives the error's text, and a stored message is retried
// unless the error matches [ErrNever].
//
// The deadline of ctx is the end of the [HandlerTimeout], or the sender's deadline if that is earlier and the agent
// reports it. ctx is also canceled when the sender gives up, when a job is canceled, and when the listener is closed.
// The handler of a query, such as [Client.RequestAll], is not affected by its sender's deadline or cancellation.
//
// If the connection to the agent is lost, a send or request is canceled. The handler of a stored message continues, and
// its result is used when the message is delivered again. A stored message can still run twice, for example on another
// worker, so its handler must be idempotent.
type Handler func(ctx context.Context, m Message) (reply []byte, err error)

// ListenOption is an option of [Client.Listen] or [Client.Subscribe].
type ListenOption struct {
	apply func(*Listener) error
}

// InGroup joins a group such as "@workers". With Listen, the node is a member of the group while the listener is
// active, and the option can be repeated. With Subscribe, each message goes to only one subscriber in the group.
func InGroup(group string) ListenOption {
	return ListenOption{func(l *Listener) error {
		if l.isSubscription && len(l.opts.Groups) > 0 {
			return errors.New("a subscription can be in only one group")
		}
		l.opts.Groups = append(l.opts.Groups, group)
		return valid.Group(group)
	}}
}

// Slots sets how many handlers run concurrently, from 1 to 1,024. The default is 1, which handles messages in order.
// A subscription can have more than one slot only with [InGroup].
func Slots(n int) ListenOption {
	return ListenOption{func(l *Listener) error {
		if n < 1 || n > api.MaxSlots {
			return fmt.Errorf("client.Slots is %d; use 1 to %d", n, api.MaxSlots)
		}
		l.opts.Slots = n
		return nil
	}}
}

// HandlerTimeout sets the time after which a handler of Listen is canceled and its message fails. The default is one
// hour. It does not apply to Subscribe.
func HandlerTimeout(d time.Duration) ListenOption {
	return ListenOption{func(l *Listener) error {
		if l.isSubscription || d <= 0 {
			return errors.New("client.HandlerTimeout is only for Listen, and must be positive")
		}
		l.opts.Timeout = d
		return nil
	}}
}

// OnLagged sets a function that is called when messages were missed, before the next message is handled. missed is the
// number of messages that were lost because the handler was too slow, or of broadcasts on any topic that the node has
// missed. After a reconnect, missed is 0, and any number of pushes, broadcasts or published messages may have been
// lost. Reload any state that you derive from those messages.
//
// f occupies a slot while it runs. Without this option, missed messages are logged.
func OnLagged(f func(missed int)) ListenOption {
	return ListenOption{func(l *Listener) error {
		l.onLagged = f
		return nil
	}}
}

// Listen registers h for this node's incoming messages whose topic matches pattern. That covers sends, requests,
// pushes, broadcasts and stored messages. The pattern is a topic such as "price", or has wildcards as in "orders.*" and
// "*". If several listeners on a node match a message, one of them receives it.
//
// Listen returns when the agent has registered the listener, and waits for the agent if necessary. ctx limits only
// that wait. The listener then runs until it or the client is shut down or closed. Other nodes learn about its groups
// a moment later, which senders can allow for with [Wait].
func (c *Client) Listen(ctx context.Context, pattern string, h Handler, opts ...ListenOption) (*Listener, error) {
	if h == nil {
		return nil, usage("cannot listen to %q: the handler is nil", pattern)
	}
	return c.startListener(ctx, &Listener{handler: h}, pattern, opts)
}

// Subscribe starts to handle the messages that any node publishes with a topic that matches pattern. It returns when
// all publishers know about the subscription, and is otherwise like [Client.Listen].
//
// An error from h is logged, and is also reported to a publisher that uses [Acked]. A slow subscription slows the
// publishers down. It misses messages instead if it stalls, or would delay other subscribers; see [OnLagged].
func (c *Client) Subscribe(ctx context.Context, pattern string, h func(ctx context.Context, m Message) error, opts ...ListenOption) (*Listener, error) {
	if h == nil {
		return nil, usage("cannot subscribe to %q: the handler is nil", pattern)
	}
	handler := func(ctx context.Context, m Message) ([]byte, error) { return nil, h(ctx, m) }
	return c.startListener(ctx, &Listener{handler: handler, isSubscription: true}, pattern, opts)
}

func (l *Listener) configure(pattern string, opts []ListenOption) error {
	l.opts = api.ListenOptions{Topics: []string{pattern}, Slots: 1}
	for _, o := range opts {
		if o.apply == nil {
			continue
		}
		if err := o.apply(l); err != nil {
			return err
		}
	}
	// A subscription without a group streams its messages, which avoids a round trip for each of them.
	l.opts.Answer = !l.isSubscription || len(l.opts.Groups) > 0
	if !l.opts.Answer && l.opts.Slots > 1 {
		return errors.New("client.Slots requires client.InGroup, because other subscriptions handle their messages in order")
	}
	return api.CheckTopics(l.opts.Topics)
}
