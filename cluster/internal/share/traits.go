package share

import (
	"context"
	"time"
)

// Traits describe optional capabilities of the states that Parley itself implements. A user's state has none.
type Traits struct {
	// Kind describes an option on which all nodes must agree, as a phrase for error messages.
	Kind string

	// Transient means that every part of the state disappears with its owner, so nothing is handed over.
	Transient bool

	// ReadableAfterClose means that the state may still be read after Close, so its handover needs no copy.
	ReadableAfterClose bool

	// Identify returns the key that a change writes. Among changes with the same origin and key, the highest rank
	// supersedes the others. Identify must not take a lock, and returns false for anything but a well-formed change
	// to one key.
	Identify func(change []byte) (key string, rank uint64, ok bool)

	// Slices is like Differ.Diff, but splits the diff into slices of about size bytes that can be merged separately.
	// Neither end of a fetch then holds the whole diff in memory. total is the length of the whole diff; if it is at
	// most size, there is a single slice. next returns the next slice, overwriting the previous one, or nil at the end.
	// next may be called after Close.
	Slices func(summary []byte, size int) (total int, next func() []byte)

	// Size cheaply returns the number of bytes that count toward MaxState.
	Size func() int

	// Save writes the state to disk before the node leaves.
	Save func() error

	// Run performs the state's background work in its own goroutine. Its context is cancelled after the last write
	// and merge, and Close waits for it to return.
	Run func(ctx context.Context, sh *Shared)
}

// NoteForgotten reports that the state's summary has changed without a write or merge, for example through expiry.
// The state then no longer includes its own earlier versions.
func (sh *Shared) NoteForgotten() {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.version++
	sh.included, sh.forgotten = nil, sh.version
}

// Recheck schedules a fetch from a peer. Call it when the state may lack data even though no change was lost.
func (sh *Shared) Recheck() {
	sh.NoteForgotten()
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.lastAudit = time.Time{}
}

// run calls Traits.Run. When the state is closed, it waits for all calls into the state and then cancels Run's context.
func (sh *Shared) run() {
	defer close(sh.ended)
	ctx, cancel := context.WithCancel(context.Background())
	context.AfterFunc(sh.ctx, func() {
		defer cancel()
		sh.endWriting()
		sh.callers.Close()
		sh.callers.Wait()
	})
	if sh.traits.Run != nil {
		sh.traits.Run(ctx, sh)
	}
	<-ctx.Done()
}
