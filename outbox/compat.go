package outbox

import (
	"context"

	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
)

// This file contains the support for receivers that run an older release, and the deprecated API. The older record
// formats are in file_record.go, because they are still written.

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

// Usage returns the limits at which the Inbox makes senders wait, with their current usage.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Limits.
func (b *Inbox) Usage() []meter.Limit {
	return b.impl.Usage()
}

// Usage returns the limits at which the Outbox rejects messages, or drops dead letters or results, with their
// current usage.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Limits.
func (o *Outbox) Usage() []meter.Limit {
	s := o.Stats()
	o.mu.Lock()
	defer o.mu.Unlock()
	return []meter.Limit{
		meter.Bytes("outbox_bytes", int64(s.PendingBytes), o.cfg.MaxBytes, "Config.Outbox.MaxBytes"),
		meter.Bytes("dead_letter_bytes", int64(s.DeadBytes), o.cfg.MaxDeadBytes, "Config.Outbox.MaxDeadBytes"),
		meter.Bytes("result_bytes", int64(s.ResultBytes), o.cfg.MaxResultBytes, "Config.Outbox.MaxResultBytes"),
		meter.Bytes("idempotency_key_bytes", o.keysSize, o.cfg.maxKeyBytes, "Config.Outbox.MaxBytes"),
		meter.Count("outbox_receivers", int(s.Receivers), maxReceivers, ""),
	}
}
