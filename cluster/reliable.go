package cluster

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
)

// MaxReliable is the largest payload of [Node.SendReliable] in bytes: the largest message and its envelope.
//
// Deprecated:
// It is for Parley's own packages. Use package broadcast, or [Node.Share] for state.
const MaxReliable = 16<<20 + codec.EnvelopeOverhead

// reliableTimeout bounds SendReliable for a context without a deadline.
const reliableTimeout = 30 * time.Second

// SendReliable writes payload to the gossip consumer of node over a new TCP connection. A nil error means that
// the bytes were written, not that they were delivered or handled. A payload for this node is delivered
// directly.
//
// A ctx without a deadline gets 30 s. The receiver allows 10 s for each 64 KiB (30 s with WAN).
//
// Errors:
//   - [*LookupError], [*codec.LimitError] above [MaxReliable], [ErrEmpty], [ErrClosed].
//   - The cause of ctx, or a network error. The payload may still have arrived.
//
// Deprecated:
// It is for Parley's own packages. Use package broadcast, or [Node.Share] for state.
func (n *Node) SendReliable(ctx context.Context, node string, payload []byte) (err error) {
	op := "send to " + node
	switch {
	case n.stopping():
		return n.closedError(op)
	case len(payload) == 0:
		return fmt.Errorf("cluster: %s: %w", op, ErrEmpty)
	case len(payload) > MaxReliable:
		return fmt.Errorf("cluster: %s: %w", op, &codec.LimitError{What: "payload", Size: len(payload), Limit: MaxReliable})
	case ctx.Err() != nil:
		return fmt.Errorf("cluster: %s: %w", op, context.Cause(ctx))
	}
	if node != n.name {
		if err := n.gate.Await(ctx); err != nil {
			return fmt.Errorf("cluster: %s: %w", op, err)
		}
	}
	r, err := n.liveMember(node)
	if err != nil {
		return err
	}
	if r.Key == n.key {
		n.inbox.deliver(payload)
		n.count(&n.stats.ReliableSent)
		return nil
	}
	if _, bounded := ctx.Deadline(); !bounded {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, reliableTimeout, fmt.Errorf("not written within %v", reliableTimeout))
		defer cancel()
	}
	if err := n.sendStream(ctx, r, wire.UserMsg(wire.MsgDirect, payload)); err != nil {
		n.count(&n.stats.ReliableFailed)
		if n.stopping() {
			return n.closedError(op)
		}
		return fmt.Errorf("cluster: %s at %v: %w", op, r.Addr, cmp.Or(ended(ctx), err))
	}
	n.count(&n.stats.ReliableSent)
	return nil
}
