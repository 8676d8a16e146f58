package wiring

import "context"

// JobSlot is the handler slot that a Messenger holds for a stored job. It lets the inbox release the slot early, while
// the job's commit is still in progress. It is safe for concurrent use.
type JobSlot interface {
	// Free gives the slot to the next job, even though this job has not been answered yet.
	Free()
}

type jobSlotKey struct{}

func WithJobSlot(ctx context.Context, slot JobSlot) context.Context {
	return context.WithValue(ctx, jobSlotKey{}, slot)
}

// JobSlotOf returns the slot of the job that ctx belongs to. It is nil unless the job's sender allows the slot to be
// released early; all other jobs keep their slots until they are answered.
func JobSlotOf(ctx context.Context) JobSlot {
	slot, _ := ctx.Value(jobSlotKey{}).(JobSlot)
	return slot
}
