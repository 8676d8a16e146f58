package parley

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// broadcastsTo passes broadcasts to h.
func broadcastsTo(h unicast.Handler) broadcast.HandlerFunc {
	return func(ctx context.Context, m broadcast.Message) error {
		_, err := h.Handle(ctx, unicast.Message{
			ID: m.ID, Kind: codec.KindBroadcast, From: m.From, Proven: m.Proven, Topic: m.Topic, Body: m.Body, Headers: m.Headers,
		})
		return err
	}
}

// inboxTo passes messages from outboxes to h. A message that h has no route or
// no capacity for stays at its sender, and the attempt does not count.
// One that wants a result is a request.
func inboxTo(h unicast.Handler, proven bool) outbox.HandlerFunc {
	return func(ctx context.Context, tx *outbox.Tx, m outbox.Message) error {
		id := sha256.Sum256([]byte(m.ID))
		kind := codec.KindSend
		if m.WantsResult {
			kind = codec.KindRequest
		}
		reply, err := h.Handle(context.WithValue(ctx, storedKey{}, stored{tx, m.Attempt}), unicast.Message{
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

// stored is what a handler's context has of a message from an outbox.
type stored struct {
	tx      *outbox.Tx
	attempt int
}

type storedKey struct{}

// Durable returns the inbox's transaction if ctx is that of [Config.Handler]
// handling a message from an outbox, and nil otherwise.
//
// Such a message arrives again, with the same ID, after an error of the handler
// or a crash. Writes to the transaction take effect exactly once; for a message
// to a group, once at each member that gets it.
//
// From its first use until the handler returns, the transaction excludes all others.
func Durable(ctx context.Context) *outbox.Tx {
	s, _ := ctx.Value(storedKey{}).(stored)
	return s.tx
}

// Attempt returns the number of the attempt, from 1, if ctx is that of [Config.Handler] handling a message from
// an outbox. Only failures count, and [ErrNotNow] is none. It returns 0 for other messages, and if the sender's
// release does not say.
func Attempt(ctx context.Context) int {
	s, _ := ctx.Value(storedKey{}).(stored)
	return s.attempt
}
