package outbox

import (
	"context"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

func (o *Outbox) refusePuts(ctx context.Context) (resume func(), err error) {
	o.drains.Add(1)
	resume = sync.OnceFunc(func() { o.drains.Add(-1) })

	// The commit in progress may have admitted messages. An empty op waits for that commit, even if the op itself fails.
	_ = o.do(ctx, func(*change) error { return nil })
	if ctx.Err() != nil {
		resume()
		return nil, await.Cause(ctx)
	}
	return resume, nil
}

func (o *Outbox) contents() wiring.OutboxContents {
	o.commitReads(1) // for the next call
	disabled, remedy, _ := o.condition()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.hurryLocked()
	return wiring.OutboxContents{Waiting: o.pending, Delayed: o.delayed, Dead: o.dead, Results: o.unread, Disabled: disabled, Remedy: remedy}
}
