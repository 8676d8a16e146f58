package hub

import (
	"context"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/unicast"
)

// recoveryTime is how long acknowledged messages wait for a command that has gone down. It is bounded,
// since a waiting push holds up its sender's pushes on all topics.
const recoveryTime = time.Minute

// answerTime is how long after its command's timeout a listener has to stop the command and say so.
const answerTime = stopTime + 10*time.Second

var errListenerStuck = fmt.Errorf("%w: the listener has not answered within its --timeout; its process may be suspended", unicast.ErrNoResult)

// isAcknowledged reports whether the sender of m has stopped waiting, so that a rejection would lose m.
func isAcknowledged(ctx context.Context, m api.Message) bool {
	_, awaited := ctx.Deadline()
	return m.Kind == api.KindPush || !awaited && (m.Kind == api.KindSend || m.Kind == api.KindBroadcast)
}

// awaitRecovery releases h.mu until the next change, if the acknowledged message m has a listener
// whose command is down and may come back. It reports whether m is to be offered again.
func (h *Hub) awaitRecovery(ctx context.Context, m api.Message) bool {
	if !isAcknowledged(ctx, m) || ctx.Err() != nil || h.draining.Err() != nil {
		return false
	}
	for _, l := range h.listeners {
		if !l.command.Down || !l.command.CameUp || !l.accepting() || !matchAny(l.opts.Topics, m.Topic) || !h.serves(l, m.Group) {
			continue
		}
		if l.command.Starting > 0 {
			_ = h.awaitChange(ctx) // the next call sees the end of ctx
			return true
		}
		if left := recoveryTime - time.Since(l.outageBegan); left > 0 {
			ctx, cancel := context.WithTimeout(ctx, left)
			defer cancel()
			_ = h.awaitChange(ctx)
			return true
		}
	}
	return false
}

// limitAnswer returns a context that ends when l should have answered a message that it gets now.
// A listener applies its own timeout, unless its process is suspended or frozen.
func (l *listener) limitAnswer(ctx context.Context) (context.Context, context.CancelFunc) {
	if l.command.Configured || l.command.Timeout <= 0 {
		return ctx, func() {}
	}
	return context.WithDeadlineCause(ctx, time.Now().Add(l.command.Timeout).Add(answerTime), errListenerStuck)
}
