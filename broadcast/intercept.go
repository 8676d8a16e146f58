package broadcast

import (
	"context"
	"fmt"

	"github.com/parley-mesh/parley/internal/callhook"
)

func init() {
	callhook.Broadcast = func(config any, hook *callhook.Hook) { config.(*Config).hook = hook }
}

// intercept passes a call through the hook.
func (b *Broadcaster) intercept(ctx context.Context, call callhook.Info, send func(context.Context) (Receipt, error)) (Receipt, error) {
	return callhook.Do(ctx, b.cfg.hook, call, send, func(reason error) error {
		return fmt.Errorf("broadcast: topic %q: %w", call.Topic, reason)
	})
}
