package pubsub

import (
	"bytes"
	"context"
	"fmt"

	"github.com/parley-mesh/parley/internal/wiring"
)

// interceptPublish passes a Publish through the hook.
func (t *Topics) interceptPublish(ctx context.Context, topic string, body []byte, o PublishOption) (Receipt, error) {
	copied := bytes.Clone(body) // or it would escape to the heap without a hook, too
	return wiring.Intercept(ctx, t.cfg.wired().Interceptor, wiring.CallInfo{Op: "publish", Topic: topic, Size: len(body)},
		func(ctx context.Context) (Receipt, error) { return t.publishAndWait(ctx, topic, copied, o) },
		func(reason error) error { return fmt.Errorf("pubsub: publish to %q: %w", topic, reason) })
}
