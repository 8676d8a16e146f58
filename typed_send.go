package parley

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox"
)

// Send sends v as JSON from n to a topic on a node or group, and waits until it is handled. It returns nil if
// the remote handler returned nil. Every error is an [*Error].
//
// Register the handler with [Receive]. See [unicast.Messenger.Send] for timeouts, retries and errors.
func Send(ctx context.Context, n *Node, to, topic string, v any, opts ...CallOption) error {
	body, err := codec.JSON{}.Marshal(v)
	if err != nil {
		return &Error{Op: "send", Node: to, Outcome: NotDelivered, Err: err}
	}
	return n.Mail.Send(ctx, to, topic, body, opts...)
}

// Push is like [Send], but fire-and-forget: it returns as soon as the message is queued, and does not report
// whether it was handled. See [unicast.Messenger.Push] for details.
func Push(ctx context.Context, n *Node, to, topic string, v any) error {
	body, err := codec.JSON{}.Marshal(v)
	if err != nil {
		return &Error{Op: "push", Node: to, Outcome: NotDelivered, Err: err}
	}
	return n.Mail.Push(ctx, to, topic, body)
}

// Broadcast sends v as JSON to all other live nodes, and returns when each has responded or failed. It
// returns an error if a node missed the message, including one that is marked as failed, unless [AliveOnly] is
// given. See [broadcast.Broadcaster.Reliable] for details.
func Broadcast(ctx context.Context, n *Node, topic string, v any, opts ...BroadcastOption) (BroadcastReceipt, error) {
	body, err := codec.JSON{}.Marshal(v)
	if err != nil {
		return BroadcastReceipt{}, fmt.Errorf("parley: broadcast on topic %q: %w", topic, err)
	}
	return n.Broadcast.Reliable(ctx, topic, body, opts...)
}

// BroadcastTo is like [Broadcast], but sends to all members of a group, such as "@web". That includes n if it
// is in the group. See [broadcast.Broadcaster.To].
func BroadcastTo(ctx context.Context, n *Node, group, topic string, v any, opts ...BroadcastOption) (BroadcastReceipt, error) {
	body, err := codec.JSON{}.Marshal(v)
	if err != nil {
		return BroadcastReceipt{}, fmt.Errorf("parley: broadcast to %s on topic %q: %w", group, topic, err)
	}
	return n.Broadcast.To(ctx, group, topic, body, opts...)
}

// Publish queues v as JSON for all subscribers of topic; see [Subscribe]. See [pubsub.Topics.Publish] for
// delivery guarantees and errors.
func Publish(ctx context.Context, n *Node, topic string, v any, opts ...PublishOption) (PublishReceipt, error) {
	body, err := codec.JSON{}.Marshal(v)
	if err != nil {
		return PublishReceipt{}, fmt.Errorf("parley: publish to %q: %w", topic, err)
	}
	return n.Topics.Publish(ctx, topic, body, opts...)
}

// ErrNoOutbox is the cause of the error that [Put] returns on a node without a data directory.
var ErrNoOutbox = errors.New("this node has no outbox; set Config.DataDir")

// Put stores v as JSON in the outbox of n, for at-least-once delivery to a node or group that may currently be
// down. It returns nil once the message is on disk. See [outbox.Outbox.Put] for details, and [Durable] for the
// receiving side.
func Put(ctx context.Context, n *Node, to, topic string, v any, opts PutOptions) (outbox.ID, error) {
	if n.Outbox == nil {
		return outbox.ID{}, fmt.Errorf("parley: put for %s: %w", to, ErrNoOutbox)
	}
	body, err := codec.JSON{}.Marshal(v)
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
	v, err := decode[T](codec.JSON{}, job.Result)
	if err != nil {
		return none, fmt.Errorf("parley: job %v: its result is not a %T: %w", id, v, err)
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
