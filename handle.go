package parley

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"reflect"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// CodeBadRequest is the code of the [Failure] that a caller receives when [Handle] cannot decode its message.
// The handler has not run.
const CodeBadRequest = "bad_request"

// Handle registers f as the handler for topics that match pattern. Requests and replies are encoded with the
// [Config.Codec] of the node that receives them. With the default, JSON, f can be called with [Ask], "parley request"
// or curl. An empty body decodes to the zero Req, or to an empty protobuf message.
//
// The [Message] carries the codec, so middleware must pass on its m, or a modified copy. A new Message is decoded as JSON.
//
// To give callers an error code that they can act on, return a [*Failure] from f.
//
// Like net/http's Handle, it panics if pattern is invalid or already registered. To get an error instead, for
// example for a pattern that is not a constant, pass [Typed] to [unicast.Mux.Route].
func Handle[Req, Res any](mux *Mux, pattern string, f func(context.Context, Message, Req) (Res, error)) {
	if err := mux.Route(pattern, Typed(nil, f)); err != nil {
		panic(err)
	}
}

// Receive is like [Handle] for messages that need no reply, such as those from [Send], [Push], [Broadcast] and
// [Put]. A request receives an empty reply.
func Receive[T any](mux *Mux, pattern string, f func(context.Context, Message, T) error) {
	err := mux.Func(pattern, func(ctx context.Context, m Message) ([]byte, error) {
		v, err := decodeRequest[T](codecOf(m), m.Topic, m.Body)
		if err != nil {
			return nil, err
		}
		return nil, f(ctx, m, v)
	})
	if err != nil {
		panic(err)
	}
}

// Subscribe calls f for each message published to a topic that matches pattern, with the body decoded as for [Handle].
// A body that cannot be decoded counts as a handler failure with [CodeBadRequest]. See [pubsub.Topics.Subscribe] for
// details.
func Subscribe[T any](n *Node, pattern string, f func(context.Context, Published, T) error, opts ...SubscribeOption) (*Subscription, error) {
	return n.Topics.Subscribe(pattern, func(ctx context.Context, m Published) error {
		v, err := decodeRequest[T](n.cfg.Codec, m.Topic, m.Body)
		if err != nil {
			return err
		}
		return f(ctx, m, v)
	}, opts...)
}

// Typed returns a Handler that decodes requests and encodes replies with c, or with [Config.Codec] if c is nil. It is
// the building block of [Handle].
func Typed[Req, Res any](c codec.Codec, f func(context.Context, Message, Req) (Res, error)) Handler {
	return HandlerFunc(func(ctx context.Context, m Message) ([]byte, error) {
		c := c
		if c == nil {
			c = codecOf(m)
		}
		req, err := decodeRequest[Req](c, m.Topic, m.Body)
		if err != nil {
			return nil, err
		}
		res, err := f(ctx, m, req)
		if err != nil || m.Kind != codec.KindRequest {
			return nil, err
		}
		return c.Marshal(res)
	})
}

// codecOf returns the codec of the node that received m. It is JSON if m did not come from a [Node].
func codecOf(m Message) codec.Codec {
	if c := friend.Copy(m); c != nil {
		return c
	}
	return codec.JSON{}
}

func decodeRequest[T any](c codec.Codec, topic string, body []byte) (T, error) {
	v, err := decode[T](c, body)
	if err != nil {
		text := fmt.Sprintf("topic %q expects a value of type %T, encoded as %s: %v", topic, v, c.Name(), err)
		return v, &Failure{Code: CodeBadRequest, Text: text}
	}
	return v, nil
}

// decode accepts an empty body with every codec, for the types that the codec supports and for struct{}. The codec still
// sees that body, because in protobuf it is a valid message, and not a nil pointer.
func decode[T any](c codec.Codec, b []byte) (v T, err error) {
	err = c.Unmarshal(b, &v)
	if err != nil && len(b) == 0 {
		if _, isUnsupported := errors.AsType[*codec.TypeError](err); !isUnsupported || reflect.TypeFor[T]().Size() == 0 {
			return v, nil
		}
	}
	return v, err
}

// blankMessage returns a Message that has only the codec of n. Callers copy it for each message, because friend.Of
// moves its argument to the heap.
func (n *Node) blankMessage() (m Message) {
	*friend.Of(&m) = n.cfg.Codec
	return m
}

func (n *Node) broadcastsTo(h unicast.Handler) broadcast.HandlerFunc {
	blank := n.blankMessage()
	return func(ctx context.Context, m broadcast.Message) error {
		msg := blank
		msg.ID, msg.Kind, msg.From, msg.Proven = m.ID, codec.KindBroadcast, m.From, m.Proven
		msg.Topic, msg.Body, msg.Headers = m.Topic, m.Body, m.Headers
		_, err := h.Handle(ctx, msg)
		if unicast.IsRejection(err) && errors.Is(err, unicast.ErrNoListener) {
			return noListenerError{err}
		}
		return err
	}
}

// noListenerError gives the rejection of a broadcast the status of unicast.ErrNoListener.
type noListenerError struct{ error }

func (e noListenerError) Unwrap() error               { return e.error }
func (e noListenerError) ReplyStatus() wirefmt.Status { return wirefmt.StatusNoHandler }

// inboxTo adapts h to handle messages from outboxes. If h has no route or no capacity for a message, the message
// stays at its sender and the attempt is not counted. A message whose sender wants a result is presented as a
// request.
func (n *Node) inboxTo(h unicast.Handler) outbox.HandlerFunc {
	proven := n.Cluster.Identity() != nil
	blank := n.blankMessage()
	return func(ctx context.Context, tx *outbox.Tx, m outbox.Message) error {
		id := sha256.Sum256([]byte(m.ID))
		kind := codec.KindSend
		if m.WantsResult {
			kind = codec.KindRequest
		}
		msg := blank
		msg.ID, msg.Kind, msg.From, msg.Proven = codec.ID(id[:]), kind, m.From, proven
		msg.Group, msg.Topic, msg.Body, msg.Headers = m.Group, m.Topic, m.Body, m.Headers
		reply, err := h.Handle(context.WithValue(ctx, storedKey{}, stored{tx, m.Attempt, m.JobID}), msg)
		if unicast.IsRejection(err) {
			return fmt.Errorf("%w: %w", outbox.ErrNotNow, err)
		}
		if err == nil && m.WantsResult {
			tx.SetResult(reply)
		}
		return err
	}
}

// stored is the context value that gives a handler access to the details of a message from an outbox.
type stored struct {
	tx      *outbox.Tx
	attempt int
	jobID   outbox.ID
}

type storedKey struct{}

// Durable returns the inbox transaction for the stored message that [Config.Handler] is handling with ctx. It
// returns nil if the message did not come from an outbox.
//
// Stored messages are delivered at least once: after a handler error or a crash, the message arrives again
// with the same ID. Writes to the transaction take effect exactly once. For a message sent to a group, they
// take effect once on each member that receives it. On a node without [Config.DataDir], a write fails, and so does
// the attempt.
//
// The transaction is exclusive: from its first use until the handler returns, it blocks all other inbox
// transactions.
func Durable(ctx context.Context) *outbox.Tx {
	s, _ := ctx.Value(storedKey{}).(stored)
	return s.tx
}

// Attempt returns the delivery attempt number, starting at 1, of the stored message that [Config.Handler] is
// handling with ctx. The number also counts starts that a crash or a shutdown may have interrupted, so it can
// exceed PutOptions.Attempts, which limits only failures. [ErrNotNow] does not increase it.
//
// Attempt returns 0 if the message did not come from an outbox, or if the sender's version does not report
// attempts.
func Attempt(ctx context.Context) int {
	s, _ := ctx.Value(storedKey{}).(stored)
	return s.attempt
}

// JobID returns the ID that the producer received for the stored message that [Config.Handler] is handling with
// ctx. It returns the zero ID if the message did not come from an outbox. See also outbox.Message.JobID.
func JobID(ctx context.Context) outbox.ID {
	s, _ := ctx.Value(storedKey{}).(stored)
	return s.jobID
}
