// Package flush lets a goroutine that reads one connection write to others in batches.
//
// The reader queues bytes for other connections and notes each in its [Batch]. Before it waits for
// anything, and at the latest when its own input runs dry, it flushes them. So what arrived together
// leaves together, and no other goroutine has to wake.
package flush

import "slices"

// Flusher is a connection with queued bytes. Flush never waits for the peer. Implementations must be comparable.
type Flusher interface{ Flush() }

// Batch is the connections that one goroutine has yet to flush. The zero value is empty.
type Batch struct{ due []Flusher }

// Add notes f. A nil Batch flushes f at once.
func (b *Batch) Add(f Flusher) {
	switch {
	case b == nil:
		f.Flush()
	case !slices.Contains(b.due, f):
		b.due = append(b.due, f)
	}
}

// Flush flushes the connections and empties b, which may be nil.
func (b *Batch) Flush() {
	if b == nil {
		return
	}
	for i, f := range b.due {
		b.due[i] = nil
		f.Flush()
	}
	b.due = b.due[:0]
}
