package outbox

import (
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// movesLetters reports whether a commit has moved a dead letter out of its queue.
func movesLetters(tx *bbolt.Tx) bool {
	k, _ := tx.Bucket(bucketDeadLetters).Cursor().First()
	return k != nil
}

func deadLetterAll(t *testing.T, o *Outbox, ids []ID) {
	t.Helper()
	if err := o.do(t.Context(), func(c *change) error {
		for _, id := range ids {
			c.makeDeadLetter(queued(c.tx, id), Failed, "it failed")
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}

// Close must attempt few commits on a full disk, because each failed commit verifies the whole file and blocks Close
// and deliveries.
func TestFailedCleanupIsNotRetriedPerReceiver(t *testing.T) {
	t.Parallel()
	o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true})
	var ids []ID
	for i := range 30 {
		ids = append(ids, put(t, o, fmt.Sprint("receiver", i), "dies"))
	}
	var failedInClose atomic.Int64
	o.store.SetCommit(func(tx *bbolt.Tx) error {
		if !movesLetters(tx) {
			return tx.Commit()
		}
		if o.ctx.Err() != nil {
			failedInClose.Add(1)
		}
		return syscall.ENOSPC
	})
	deadLetterAll(t, o, ids)
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	if n := failedInClose.Load(); n > 2 { // one from Close, and one from a cleanup already in progress
		t.Errorf("%d commits failed during Close, want at most 2", n)
	}
}

func TestCloseLeavesManyLettersToTheNextOutbox(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	w, dir, cfg := newNetwork(), t.TempDir(), Config{noSync: true}
	o := w.node("node1").open(t, dir, cfg)
	var ids []ID
	for range 3 * movesInClose {
		ids = append(ids, put(t, o, "node2", strings.Repeat("x", moveBytes)))
	}
	var moves atomic.Int64
	o.store.SetCommit(func(tx *bbolt.Tx) error {
		if movesLetters(tx) {
			if o.ctx.Err() == nil { // the disk is full until Close starts
				return syscall.ENOSPC
			}
			moves.Add(1)
		}
		return tx.Commit()
	})
	deadLetterAll(t, o, ids)
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	if n := moves.Load(); n > movesInClose+2 { // plus a cleanup already in progress, and the commit that saves the clock
		t.Errorf("Close took %d commits, want at most %d", n, movesInClose+2)
	}

	o = w.node("node1").open(t, dir, cfg)
	testwait.For(t, "the other letters are moved", func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		return o.tombstones == 0
	})
	if all := states(t, o); len(all) != len(ids) || o.Stats().Dead != uint64(len(ids)) {
		t.Errorf("%d entries, want %d; %+v", len(all), len(ids), o.Stats())
	}
}
