package parley

import (
	"context"
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// CodeBadRequest is the code of the [unicast.Failure] that a caller gets when
// [Handle] cannot decode its message. The handler has not run.
const CodeBadRequest = "bad_request"

// Handle routes the topics of pattern to f. Bodies and replies are JSON, so
// "parley request" and curl can call f, too. An empty body is the zero Req.
//
// To give callers a code to act on, f returns a [*unicast.Failure].
//
// Like net/http's Handle, it panics if pattern is invalid or already routed.
// For patterns that are not constants, pass [Typed] to [unicast.Mux.Route].
func Handle[Req, Res any](mux *unicast.Mux, pattern string, f func(context.Context, unicast.Message, Req) (Res, error)) {
	if err := mux.Route(pattern, Typed(codec.JSON{}, f)); err != nil {
		panic(err)
	}
}

// Typed returns the handler that [Handle] routes, with a codec of your choice.
func Typed[Req, Res any](c codec.Codec, f func(context.Context, unicast.Message, Req) (Res, error)) unicast.Handler {
	return unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		req, err := decode[Req](c, m.Body)
		if err != nil {
			return nil, &unicast.Failure{Code: CodeBadRequest, Text: fmt.Sprintf("topic %q takes a %T as %s: %v", m.Topic, req, c.Name(), err)}
		}
		res, err := f(ctx, m, req)
		if err != nil || m.Kind != codec.KindRequest {
			return nil, err
		}
		return c.Marshal(res)
	})
}

// Ask sends req as JSON from n to a topic of the named node, and decodes the reply.
// An empty reply is the zero Res.
//
// Every error is a [*unicast.Error], whose Outcome says whether the handler ran.
// If the handler returned a [*unicast.Failure], errors.As finds it.
func Ask[Res, Req any](ctx context.Context, n *Node, node, topic string, req Req, opts ...unicast.CallOption) (Res, error) {
	return AskWith[Res](ctx, n.Mail, codec.JSON{}, node, topic, req, opts...)
}

// AskWith is [Ask] with a codec of your choice.
func AskWith[Res, Req any](ctx context.Context, mail *unicast.Messenger, c codec.Codec, node, topic string, req Req, opts ...unicast.CallOption) (Res, error) {
	var none Res
	body, err := c.Marshal(req)
	if err != nil {
		return none, &unicast.Error{Op: "request", Node: node, Outcome: unicast.NotDelivered, Err: err}
	}
	reply, err := mail.Request(ctx, node, topic, body, opts...)
	if err != nil {
		return none, err
	}
	res, err := decode[Res](c, reply)
	if err != nil {
		err = fmt.Errorf("the reply on topic %q is not a %T: %w", topic, res, err)
		return none, &unicast.Error{Op: "request", Node: node, Outcome: unicast.Handled, Err: err}
	}
	return res, nil
}

func decode[T any](c codec.Codec, b []byte) (v T, err error) {
	if len(b) > 0 {
		err = c.Unmarshal(b, &v)
	}
	return v, err
}
