package kv

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// Replicated is an in-memory database whose commits are made durable by a Journal. Readers see only committed
// changes. View may be called concurrently, but only one goroutine may call Update and Close.
type Replicated struct {
	journal   wiring.Journal
	committed atomic.Pointer[memkv.Map] // nil once closed
	lastSize  int                       // size of the latest write set, used to preallocate the next
}

// OpenReplicated returns the database of a journal, and the time since its last commit.
func OpenReplicated(journal wiring.Journal) (r *Replicated, idle time.Duration) {
	contents, idle := journal.Load()
	r = &Replicated{journal: journal}
	r.committed.Store(contents)
	return r, idle
}

func (r *Replicated) View(fn func(Tx) error) error {
	tx := &memoryTx{contents: r.committed.Load()}
	if tx.contents == nil {
		return store.ErrClosed
	}
	return store.Guarded(func() error { return fn(tx.begin()) })
}

// Update runs fn in a write transaction, and commits it unless fn fails. Even a transaction without changes is appended
// to the journal, which proves that it has read current data.
//
// If the journal fails, Update closes r. The error then wraps store.ErrClosed, and also store.ErrUncertain if the next
// leader may have the changes.
func (r *Replicated) Update(fn func(Tx) error) error {
	before := r.committed.Load()
	if before == nil {
		return store.ErrClosed
	}
	tx := &memoryTx{contents: before.Clone(), changes: make(memkv.WriteSet, 0, r.lastSize+r.lastSize/2), isWritable: true}
	if err := store.Guarded(func() error { return fn(tx.begin()) }); err != nil {
		return err
	}
	r.lastSize = len(tx.changes)
	after, err := r.journal.Append(tx.changes)
	if err == nil {
		r.committed.Store(after)
		return nil
	}
	r.Close()
	if errors.Is(err, wiring.ErrNotAppended) {
		return fmt.Errorf("%w: %w", store.ErrClosed, err)
	}
	// The cause is not wrapped, because an error such as a full disk would suggest that nothing was stored.
	return fmt.Errorf("%w: %w: %s", store.ErrClosed, store.ErrUncertain, err.Error())
}

// Only the writing goroutine may call Space.
func (r *Replicated) Space(growth int64) (forJobs, forResults int64) { return r.journal.Space(growth) }

func (r *Replicated) Close() { r.committed.Store(nil) }
