package outbox

import (
	"context"

	"github.com/parley-mesh/parley/outbox/internal/delivery"
)

// This file supports receivers that run an older release. The older record formats are in file_record.go, because
// they are still written.

// nextBatch builds the next batch, and omits the message headers if the receiver does not support them.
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
