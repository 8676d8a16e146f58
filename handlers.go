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
func inboxTo(h unicast.Handler, proven bool) outbox.HandlerFunc {
	return func(ctx context.Context, tx *outbox.Tx, m outbox.Message) error {
		id := sha256.Sum256([]byte(m.ID))
		_, err := h.Handle(context.WithValue(ctx, txKey{}, tx), unicast.Message{
			ID: codec.ID(id[:]), Kind: codec.KindSend, From: m.From, Proven: proven, Group: m.Group, Topic: m.Topic, Body: m.Body, Headers: m.Headers,
		})
		if unicast.IsRejection(err) {
			return fmt.Errorf("%w: %w", outbox.ErrNotNow, err)
		}
		return err
	}
}

type txKey struct{}

// Durable returns the inbox's transaction if ctx is that of [Config.Handler]
// handling a message from an outbox, and nil otherwise.
//
// Such a message arrives again, with the same ID, after an error of the handler
// or a crash. Writes to the transaction take effect exactly once; for a message
// to a group, once at each member that gets it.
//
// From its first use until the handler returns, the transaction excludes all others.
func Durable(ctx context.Context) *outbox.Tx {
	tx, _ := ctx.Value(txKey{}).(*outbox.Tx)
	return tx
}
