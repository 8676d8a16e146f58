package parley

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func broadcastsTo(h unicast.Handler) broadcast.HandlerFunc {
	return func(ctx context.Context, m broadcast.Message) error {
		_, err := h.Handle(ctx, unicast.Message{
			ID: m.ID, Kind: codec.KindBroadcast, From: m.From, Proven: m.Proven, Topic: m.Topic, Body: m.Body, Headers: m.Headers,
		})
		if unicast.IsRejection(err) && errors.Is(err, unicast.ErrNoListener) {
			return noListenerError{err}
		}
		return err
	}
}

// noListenerError marks unicast.ErrNoListener for package broadcast, which cannot import unicast.
type noListenerError struct{ error }

func (e noListenerError) Unwrap() error             { return e.error }
func (e noListenerError) ReplyStatus() codec.Status { return codec.StatusNoHandler }

// inboxTo adapts h to handle messages from outboxes. If h has no route or no capacity for a message, the message
// stays at its sender and the attempt is not counted. A message whose sender wants a result is presented as a
// request.
func inboxTo(h unicast.Handler, proven bool) outbox.HandlerFunc {
	return func(ctx context.Context, tx *outbox.Tx, m outbox.Message) error {
		id := sha256.Sum256([]byte(m.ID))
		kind := codec.KindSend
		if m.WantsResult {
			kind = codec.KindRequest
		}
		reply, err := h.Handle(context.WithValue(ctx, storedKey{}, stored{tx, m.Attempt, m.JobID}), unicast.Message{
			ID: codec.ID(id[:]), Kind: kind, From: m.From, Proven: proven, Group: m.Group, Topic: m.Topic, Body: m.Body, Headers: m.Headers,
		})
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
