package outbox

import (
	"fmt"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/meter"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// Oldest returns the time at which the oldest message at the head of any queue was stored, or the zero time if
// no message is waiting. It ignores messages whose handlers are running or have requested a delay. For a
// delayed message, the scheduled start time is used.
//
// Errors: ErrClosed, *StoreError.
func (o *Outbox) Oldest() (put time.Time, err error) {
	err = o.store.View(func(tx *bbolt.Tx) error {
		for node := range store.Pairs(tx.Bucket(bucketQueues), nil) {
			for s := range records(tx, string(node), nil) {
				if o.isRunning(s.ID) || o.isPaused(s.ID) {
					continue
				}
				// Delivery dead-letters a damaged record.
				if r, err := s.decode(); err == nil && (put.IsZero() || r.queuedAt().Before(put)) {
					put = r.queuedAt()
				}
				break
			}
		}
		return nil
	})
	if err != nil {
		return time.Time{}, fmt.Errorf("outbox: oldest: %w", err)
	}
	return put, nil
}

// Usage returns the limits at which the Outbox rejects messages, or drops dead letters or results, with their
// current usage.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Limits.
func (o *Outbox) Usage() []meter.Limit {
	s := o.Stats()
	return []meter.Limit{
		meter.Bytes("outbox_bytes", int64(s.PendingBytes), o.cfg.MaxBytes, "Config.Outbox.MaxBytes"),
		meter.Bytes("dead_letter_bytes", int64(s.DeadBytes), o.cfg.MaxDeadBytes, "Config.Outbox.MaxDeadBytes"),
		meter.Bytes("result_bytes", int64(s.ResultBytes), o.cfg.MaxResultBytes, "Config.Outbox.MaxResultBytes"),
		meter.Count("outbox_receivers", int(s.Receivers), maxReceivers, ""),
	}
}
