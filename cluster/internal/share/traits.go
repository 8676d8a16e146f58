package share

import (
	"context"
	"time"
)

// Traits are what Parley knows of a state of its own making. A user's state has none. All fields are optional.
type Traits struct {
	// Kind names an option that all holders must agree on, in words that follow "with". Earlier releases know none.
	Kind string

	// Transient says that every part of the state has an owner, and ends with it. So nothing is handed over.
	Transient bool

	// ReadableAfterClose says that the state may still be read after Close, so that its hand-over needs no copy.
	ReadableAfterClose bool

	// Identify returns what a change writes. Among the changes of one origin and key, that of the highest rank makes
	// the others needless. It takes no lock, and reports false for all but a well-formed change of one key.
	Identify func(change []byte) (key string, rank uint64, ok bool)

	// Slices is Differ.Diff in slices of about size bytes, each of which can be merged alone. So neither end of a fetch
	// holds the whole beside its state. next makes a slice in place of the last, or returns nil at the end. It may be
	// called after Close. total is the length of the whole. If that is at most size, it is one slice.
	Slices func(summary []byte, size int) (total int, next func() []byte)

	// Size returns the bytes that count towards MaxState, at little cost.
	Size func() int

	// Save puts the state on disk, before the node leaves.
	Save func() error

	// Run tends the state in a goroutine of its own. Its context ends after the last write and merge, and the end of
	// the sharing waits for it.
	Run func(ctx context.Context, sh *Shared)
}

// NoteForgotten says that the state's summary has changed without a write or merge, as by expiry. The state then no
// longer includes all that it has been.
func (sh *Shared) NoteForgotten() {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.version++
	sh.included, sh.forgotten = nil, sh.version
}

// Recheck says that the state may lack something although no change was lost. It soon fetches from a peer.
func (sh *Shared) Recheck() {
	sh.NoteForgotten()
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.lastAudit = time.Time{}
}

// run runs Traits.Run, and ends the calls of the state when the sharing ends.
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
