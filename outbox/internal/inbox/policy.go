package inbox

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast"
)

var errResultForbidden = fmt.Errorf("%w; for a job with a result, the policy must also allow request on the topic", unicast.ErrForbidden)

// checkPolicy also requires the "request" permission for a message that wants a result, because a result is equivalent
// to a reply.
func (b *Inbox) checkPolicy(ctx context.Context, from string, it *wirefmt.OutboxItem) error {
	switch {
	case !b.mailbox.Allows(ctx, "outbox", it.Topic):
		b.countForbidden(from, "outbox", it.Topic)
		return unicast.ErrForbidden
	case it.MaxOutput > 0 && !b.mailbox.Allows(ctx, "request", it.Topic):
		b.countForbidden(from, "request", it.Topic)
		return errResultForbidden
	}
	return nil
}

func (b *Inbox) countForbidden(from, kind, topic string) {
	b.count(&b.stats.Forbidden, 1)
	b.mailbox.NoteForbidden(from, kind, topic)
	b.quiet.Warn("message rejected by the policy", slog.String("peer", from), slog.String("topic", topic))
}
