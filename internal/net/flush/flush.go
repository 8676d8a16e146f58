// Package flush lets a goroutine that reads one connection write to others in batches.
//
// The reader queues bytes for other connections, and adds each connection to its [Batch]. It flushes the Batch before
// it blocks on anything, including its own input. Messages that arrived together are thus written together, and no
// other goroutine has to wake up.
package flush

import "slices"

// Flusher is a connection with queued bytes. Flush never waits for the peer. Implementations must be comparable.
type Flusher interface{ Flush() }

// Batch is the set of connections that one goroutine still has to flush. The zero value is empty.
type Batch struct{ due []Flusher }

// Add adds f to the batch. A nil Batch flushes f immediately.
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
