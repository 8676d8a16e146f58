package parley

import (
	"context"
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// CodeBadRequest is the code of the [Failure] that a caller receives when [Handle] cannot decode its message.
// The handler has not run.
const CodeBadRequest = "bad_request"

// Handle registers f as the handler for topics that match pattern. Requests and replies are encoded as JSON,
// so f can be called with [Ask], "parley request" or curl. An empty body decodes to the zero Req.
//
// To give callers an error code that they can act on, return a [*Failure] from f.
//
// Like net/http's Handle, it panics if pattern is invalid or already registered. To get an error instead, for
// example for a pattern that is not a constant, pass [Typed] to [unicast.Mux.Route].
func Handle[Req, Res any](mux *Mux, pattern string, f func(context.Context, Message, Req) (Res, error)) {
	if err := mux.Route(pattern, Typed(codec.JSON{}, f)); err != nil {
		panic(err)
	}
}

// Receive is like [Handle] for messages that need no reply, such as those from [Send], [Push], [Broadcast] and
// [Put]. A request receives an empty reply.
func Receive[T any](mux *Mux, pattern string, f func(context.Context, Message, T) error) {
	err := mux.Func(pattern, func(ctx context.Context, m Message) ([]byte, error) {
		v, err := decode[T](codec.JSON{}, m.Body)
		if err != nil {
			return nil, badRequest(m.Topic, v, codec.JSON{}, err)
		}
		return nil, f(ctx, m, v)
	})
	if err != nil {
		panic(err)
	}
}

// Subscribe calls f for each message published to a topic that matches pattern, with the body decoded from
// JSON. An empty body decodes to the zero T. A body that cannot be decoded counts as a handler failure with
// [CodeBadRequest]. See [pubsub.Topics.Subscribe] for details.
func Subscribe[T any](n *Node, pattern string, f func(context.Context, Published, T) error, opts ...SubscribeOption) (*Subscription, error) {
	return n.Topics.Subscribe(pattern, func(ctx context.Context, m Published) error {
		v, err := decode[T](codec.JSON{}, m.Body)
		if err != nil {
			return badRequest(m.Topic, v, codec.JSON{}, err)
		}
		return f(ctx, m, v)
	}, opts...)
}

// Typed returns a Handler that decodes requests and encodes replies with c. It is the building block of
// [Handle], which uses JSON.
func Typed[Req, Res any](c codec.Codec, f func(context.Context, Message, Req) (Res, error)) Handler {
	return HandlerFunc(func(ctx context.Context, m Message) ([]byte, error) {
		req, err := decode[Req](c, m.Body)
		if err != nil {
			return nil, badRequest(m.Topic, req, c, err)
		}
		res, err := f(ctx, m, req)
		if err != nil || m.Kind != codec.KindRequest {
			return nil, err
		}
		return c.Marshal(res)
	})
}

// Ask makes a remote procedure call (RPC). It sends req as JSON from n to a topic on the named node or group,
// and returns the decoded reply. An empty reply decodes to the zero Res. Register the handler with [Handle].
//
// Every error is an [*Error], whose Outcome reports whether the handler ran. If the handler returned a
// [*Failure], errors.As finds it. See [unicast.Messenger.Send] for timeouts and retries.
func Ask[Res, Req any](ctx context.Context, n *Node, node, topic string, req Req, opts ...CallOption) (Res, error) {
	return AskWith[Res](ctx, n.Mail, codec.JSON{}, node, topic, req, opts...)
}

// AskWith is like [Ask], but uses the codec c. Pass Node.Mail as the Messenger.
func AskWith[Res, Req any](ctx context.Context, mail *unicast.Messenger, c codec.Codec, node, topic string, req Req, opts ...CallOption) (Res, error) {
	body, err := c.Marshal(req)
	if err != nil {
		var none Res
		return none, requestNotSent(node, err)
	}
	return askEncoded[Res](ctx, mail, c, node, topic, body, opts)
}

func requestNotSent(to string, cause error) *Error {
	return &Error{Op: "request", Node: to, Outcome: NotDelivered, Err: cause}
}

func askEncoded[Res any](ctx context.Context, mail *unicast.Messenger, c codec.Codec, node, topic string, body []byte, opts []CallOption) (Res, error) {
	reply, err := mail.Request(ctx, node, topic, body, opts...)
	return decodeReply[Res](c, node, topic, reply, err)
}

func decodeReply[Res any](c codec.Codec, node, topic string, reply []byte, err error) (Res, error) {
	var none Res
	if err != nil {
		return none, err
	}
	res, err := decode[Res](c, reply)
	if err != nil {
		err = fmt.Errorf("the reply on topic %q is not a %T: %w", topic, res, err)
		return none, &Error{Op: "request", Node: node, Outcome: HandlerFailed, Err: err}
	}
	return res, nil
}

func badRequest(topic string, want any, c codec.Codec, err error) error {
	return &Failure{Code: CodeBadRequest, Text: fmt.Sprintf("topic %q expects a value of type %T, encoded as %s: %v", topic, want, c.Name(), err)}
}

func decode[T any](c codec.Codec, b []byte) (v T, err error) {
	if len(b) > 0 {
		err = c.Unmarshal(b, &v)
	}
	return v, err
}
