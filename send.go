package parley

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// Ask makes a remote procedure call (RPC). It sends req from n to a topic on the named node or group,
// and returns the decoded reply. An empty reply decodes to the zero Res. Register the handler with [Handle].
//
// Every error is an [*Error], whose Outcome reports whether the handler ran. If the handler returned a
// [*Failure], errors.As finds it. See [unicast.Messenger.Send] for timeouts and retries.
func Ask[Res, Req any](ctx context.Context, n *Node, node, topic string, req Req, opts ...CallOption) (Res, error) {
	return AskWith[Res](ctx, n.Mail, n.cfg.Codec, node, topic, req, opts...)
}

// AskWith is like [Ask], but uses the codec c instead of [Config.Codec]. Pass Node.Mail as the Messenger.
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
	if !copiesInput(c) {
		reply, err := mail.Request(ctx, node, topic, body, opts...)
		return decodeReply[Res](c, node, topic, reply, err)
	}
	buffer, ok := replyBuffers.Get().(*[]byte)
	if !ok {
		reply, err := mail.Request(ctx, node, topic, body, opts...)
		if len(reply) >= minPooledReply && len(reply) <= maxPooledReply {
			replyBuffers.Put(new([]byte)) // its first use grows it
		}
		return decodeReply[Res](c, node, topic, reply, err)
	}
	reply, err := mail.RequestInto(ctx, node, topic, body, (*buffer)[:0], opts...)
	res, err := decodeReply[Res](c, node, topic, reply, err)
	if err == nil && len(reply) <= maxPooledReply { // an error may refer to the reply
		*buffer = reply
		replyBuffers.Put(buffer)
	}
	return res, err
}

// copiesInput reports whether a value that c decodes never refers to its input. Other codecs, such as JSON, pass the
// input to the value's own unmarshal methods, which might retain it.
func copiesInput(c codec.Codec) bool {
	name := c.Name()
	return name == "protobuf" || name == "raw"
}

// replyBuffers holds a *[]byte for each concurrent reply that is decoded and then discarded. The pool stays empty unless
// some replies are within these sizes: a smaller reply is cheap to allocate, and a larger one is expensive to copy.
var replyBuffers sync.Pool

const (
	minPooledReply = 16 << 10
	maxPooledReply = 256 << 10
)

func decodeReply[Res any](c codec.Codec, node, topic string, reply []byte, err error) (Res, error) {
	var none Res
	if err != nil {
		return none, err
	}
	res, err := decode[Res](c, reply)
	if err != nil {
		err = fmt.Errorf("the reply on topic %q is not a %T, encoded as %s: %w", topic, res, c.Name(), err)
		return none, &Error{Op: "request", Node: node, Outcome: HandlerFailed, Err: err}
	}
	return res, nil
}

// Send sends v from n to a topic on a node or group, and waits until it is handled. It returns nil if
// the remote handler returned nil. Every error is an [*Error].
//
// Register the handler with [Receive]. See [unicast.Messenger.Send] for timeouts, retries and errors.
func Send(ctx context.Context, n *Node, to, topic string, v any, opts ...CallOption) error {
	body, err := n.cfg.Codec.Marshal(v)
	if err != nil {
		return &Error{Op: "send", Node: to, Outcome: NotDelivered, Err: err}
	}
	return n.Mail.Send(ctx, to, topic, body, opts...)
}

// Push is like [Send], but fire-and-forget: it returns as soon as the message is queued, and does not report
// whether it was handled. See [unicast.Messenger.Push] for details.
func Push(ctx context.Context, n *Node, to, topic string, v any) error {
	body, err := n.cfg.Codec.Marshal(v)
	if err != nil {
		return &Error{Op: "push", Node: to, Outcome: NotDelivered, Err: err}
	}
	return n.Mail.Push(ctx, to, topic, body)
}

// Broadcast sends v to all other live nodes, and returns when each has responded or failed. It
// returns an error if a node missed the message, including one that is marked as failed, unless [AliveOnly] is
// given. See [broadcast.Broadcaster.Reliable] for details.
func Broadcast(ctx context.Context, n *Node, topic string, v any, opts ...BroadcastOption) (BroadcastReceipt, error) {
	body, err := n.cfg.Codec.Marshal(v)
	if err != nil {
		return BroadcastReceipt{}, fmt.Errorf("parley: broadcast on topic %q: %w", topic, err)
	}
	return n.Broadcast.Reliable(ctx, topic, body, opts...)
}

// BroadcastTo is like [Broadcast], but sends to all members of a group, such as "@web". That includes n if it
// is in the group. See [broadcast.Broadcaster.To].
func BroadcastTo(ctx context.Context, n *Node, group, topic string, v any, opts ...BroadcastOption) (BroadcastReceipt, error) {
	body, err := n.cfg.Codec.Marshal(v)
	if err != nil {
		return BroadcastReceipt{}, fmt.Errorf("parley: broadcast to %s on topic %q: %w", group, topic, err)
	}
	return n.Broadcast.To(ctx, group, topic, body, opts...)
}

// BestEffort queues v for all other nodes, and returns without waiting for them. The encoded value may have up to 1 KiB.
// Register the handler with [Receive]. See [broadcast.Broadcaster.BestEffort] for guarantees and errors.
func BestEffort(n *Node, topic string, v any) error {
	body, err := n.cfg.Codec.Marshal(v)
	if err != nil {
		return fmt.Errorf("parley: best-effort broadcast on topic %q: %w", topic, err)
	}
	return n.Broadcast.BestEffort(topic, body)
}

// Publish queues v for all subscribers of topic; see [Subscribe]. See [pubsub.Topics.Publish] for
// delivery guarantees and errors.
func Publish(ctx context.Context, n *Node, topic string, v any, opts ...PublishOption) (PublishReceipt, error) {
	body, err := n.cfg.Codec.Marshal(v)
	if err != nil {
		return PublishReceipt{}, fmt.Errorf("parley: publish to %q: %w", topic, err)
	}
	return n.Topics.Publish(ctx, topic, body, opts...)
}

// ErrNoOutbox is the cause of the error that [Put] returns on a node without a data directory.
var ErrNoOutbox = errors.New("this node has no outbox; set Config.DataDir")

// Put stores v in the outbox of n, for at-least-once delivery to a node or group that may currently be
// down. It returns nil once the message is on disk. See [outbox.Outbox.Put] for details, and [Durable] for the
// receiving side.
func Put(ctx context.Context, n *Node, to, topic string, v any, opts PutOptions) (outbox.ID, error) {
	if n.Outbox == nil {
		return outbox.ID{}, fmt.Errorf("parley: put for %s: %w", to, ErrNoOutbox)
	}
	body, err := n.cfg.Codec.Marshal(v)
	if err != nil {
		return outbox.ID{}, fmt.Errorf("parley: put for %s: %w", to, err)
	}
	return n.Outbox.Put(ctx, to, topic, body, opts)
}

// ErrNoJobResult is the cause of the error that [Result] returns for a job that finished without a result.
var ErrNoJobResult = errors.New("the job finished without a result")

// Result waits for a job to finish and decodes the reply of its handler (see [Handle]). The job must have been
// stored by [Put] with PutOptions.Result set. An empty result decodes to the zero T. The result remains
// available to other callers.
//
// Errors:
//   - [ErrNoJobResult] if the job failed, was canceled, or finished without a result. [outbox.Outbox.Job]
//     reports which.
//   - [ErrNoOutbox], or an error from [outbox.Outbox.Wait]. If ctx is done, the job continues.
//   - A decoding error if the result is not a valid T.
func Result[T any](ctx context.Context, n *Node, id outbox.ID) (T, error) {
	var none T
	if n.Outbox == nil {
		return none, fmt.Errorf("parley: job %v: %w", id, ErrNoOutbox)
	}
	job, err := n.Outbox.Wait(ctx, id)
	if err != nil {
		return none, err
	}
	if job.Result == nil {
		return none, fmt.Errorf("parley: job %v: %w: %s", id, ErrNoJobResult, whyNoResult(&job))
	}
	v, err := decode[T](n.cfg.Codec, job.Result)
	if err != nil {
		return none, fmt.Errorf("parley: job %v: its result is not a %T, encoded as %s: %w", id, v, n.cfg.Codec.Name(), err)
	}
	return v, nil
}

func whyNoResult(job *outbox.Job) string {
	switch {
	case job.State == outbox.JobCancelled:
		return "the job was canceled"
	case job.State == outbox.JobDone && !job.WantsResult:
		return "the job succeeded, but was stored without PutOptions.Result"
	}
	return job.Text
}
