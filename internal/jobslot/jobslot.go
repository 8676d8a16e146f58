// Package jobslot shows an inbox the slot that the mailbox holds for a stored job.
package jobslot

import (
	"context"
	"time"
)

// Slot is the slot of one job. Its methods may be called from any goroutine.
type Slot interface {
	// Waited returns how long the job has waited for the slot at this node.
	Waited() time.Duration

	// Free gives the slot to the next job, though this one is not answered yet.
	Free()
}

type key struct{}

// With returns the context for a job that has slot.
func With(ctx context.Context, slot Slot) context.Context { return context.WithValue(ctx, key{}, slot) }

// Of returns the slot of the job that ctx belongs to. It is nil unless the job's sender lets it go ahead:
// all other jobs keep their slots until they are answered.
func Of(ctx context.Context) Slot {
	slot, _ := ctx.Value(key{}).(Slot)
	return slot
}
