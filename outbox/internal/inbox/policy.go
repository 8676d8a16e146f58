package inbox

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/unicast"
)

var errResultForbidden = fmt.Errorf("%w; for a job with a result, the policy must also allow request on the topic", unicast.ErrForbidden)

// checkPolicy also requires the "request" permission for a message that wants a result, because a result is equivalent
// to a reply.
func (b *Inbox) checkPolicy(ctx context.Context, from string, it *codec.OutboxItem) error {
	switch {
	case !b.allows(ctx, "outbox", it.Topic):
		b.countForbidden(ctx, from, "outbox", it.Topic)
		return unicast.ErrForbidden
	case it.MaxOutput > 0 && !b.allows(ctx, "request", it.Topic):
		b.countForbidden(ctx, from, "request", it.Topic)
		return errResultForbidden
	}
	return nil
}

// allows needs the context that was passed to the Reserve callback, because that context carries the policy. A Mailbox
// with an Allows method can only restrict the policy further.
func (b *Inbox) allows(ctx context.Context, kind, topic string) bool {
	if p := b.deps.authorizer; p != nil && !p.Allows(ctx, kind, topic) {
		return false
	}
	return b.policy.Allows(ctx, kind, topic)
}

func (b *Inbox) allowsSome(ctx context.Context) bool {
	if p := b.deps.senderAuthorizer; p != nil && !p.AllowsSome(ctx, "outbox") {
		return false
	}
	return b.policy.AllowsSome(ctx, "outbox")
}

func (b *Inbox) countForbidden(ctx context.Context, from, kind, topic string) {
	b.count(&b.stats.Forbidden, 1)
	if m := b.deps.recorder; m != nil {
		m.NoteForbidden(from, kind, topic)
	}
	message := "message rejected by the policy"
	if b.policy.HasLostCaller(ctx) {
		message = access.LostCaller
	}
	b.quiet.Warn(message, slog.String("peer", from), slog.String("topic", topic))
}
