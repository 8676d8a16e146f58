package stream

import "github.com/parley-mesh/parley/internal/limit/budget"

// memoryStep is the unit in which a Writer's queue acquires memory from a budget. The first step is free, so a
// connection with little traffic never uses the budget.
const memoryStep = 64 << 10

// queueLimit tracks how many bytes a Writer may queue. Writer.mu guards it.
type queueLimit struct {
	limit   int
	allowed int // the current limit; with a budget, memoryStep plus the bytes charged to account
	account budget.Account
}

// Share makes the queue acquire its memory from b. Call it before the first message.
func (w *Writer) Share(b *budget.Budget) {
	w.account, w.allowed = b.Account(0), min(w.limit, memoryStep)
}

// fitsLocked reports whether size more bytes may be queued. An empty queue admits any message. The caller holds mu.
func (w *Writer) fitsLocked(size int) bool {
	queued := w.queuedLocked() + w.reserved
	return queued == 0 || queued+size <= w.allowed || w.growLocked(queued+size)
}

func (w *Writer) growLocked(total int) bool {
	if total > w.limit || w.err != nil {
		return false
	}
	more := min(total+memoryStep, w.limit) - w.allowed
	if !w.account.Take(more) {
		return false
	}
	w.allowed += more
	return true
}

// shrinkLocked returns the memory that the queue no longer needs. The caller holds mu.
func (w *Writer) shrinkLocked() {
	spare := w.account.Held()
	if queued := w.queuedLocked() + w.reserved; queued > 0 && w.err == nil {
		spare = min(spare, w.allowed-queued-2*memoryStep)
	}
	if spare > 0 {
		w.account.Release(spare)
		w.allowed -= spare
	}
}
