package pubsub

import (
	"bytes"
	"context"
	"fmt"

	"github.com/parley-mesh/parley/internal/wiring"
)

func (t *Topics) interceptPublish(ctx context.Context, topic string, body []byte, o PublishOption) (Receipt, error) {
	copied := bytes.Clone(body) // keeps body from escaping to the heap when there is no interceptor
	return wiring.Intercept(ctx, t.cfg.wired().Interceptor, wiring.CallInfo{Op: "publish", Topic: topic, Size: len(body)},
		func(ctx context.Context) (Receipt, error) { return t.publishAndWait(ctx, topic, copied, o) },
		func(reason error) error { return fmt.Errorf("pubsub: publish to %q: %w", topic, reason) })
}
