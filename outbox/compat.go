package outbox

import (
	"context"

	"github.com/parley-mesh/parley/outbox/internal/delivery"
)

// This file contains what only receivers with an earlier release need. The older record formats are in
// file_record.go, because they are still written.

// nextBatch is build, without headers for a receiver that would reject them.
func (o *Outbox) nextBatch(q *queue, spec batchSpec) (*batch, error) {
	b, err := o.build(q, spec)
	if err != nil || !b.headers || o.headers == nil || spec.streamed {
		return b, err
	}
	ctx, cancel := context.WithTimeout(o.delivering, o.timeFor(q.node, delivery.AttemptTimeout))
	defer cancel()
	reads, err := o.headers.ReadsHeaders(ctx, q.node)
	if reads && err == nil {
		return b, nil
	}
	o.memory.give(len(b.body))
	if err != nil {
		return nil, err
	}
	spec.noHeaders = true
	return o.build(q, spec)
}
