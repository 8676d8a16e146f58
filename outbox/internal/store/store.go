// Package store manages the file of an outbox or an inbox. The file is a bbolt database that is verified before bbolt
// reads it, and that survives a failed sync, a full disk and a failed mmap. The package is independent of the message
// formats.
//
// Packages outbox and inbox each own one [Store], and write to it from a single goroutine. They also share this
// package's checksummed value format and its helpers for group commits.
package store

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Store wraps a bbolt file, and turns damage and I/O failures into errors instead of crashes. Reads may run
// concurrently. Only one goroutine may call Update, MakeDurable, Shrink, Recheck, RecheckDue and Close.
type Store struct {
	disk      fsutil.Disk // used to replace the file; bbolt's own writes bypass it
	path      string
	sync      bool
	wrap      Wrap
	temporary bool   // the file may already be unlinked
	removeDir string // directory for Close to remove, or ""
	condition

	// Changing db requires both reopening and mu. Write-lock mu only when a change is certain, because a waiting writer
	// would deadlock a reader that read-locks mu recursively.
	reopening sync.Mutex
	mu        sync.RWMutex // read-locked by each transaction
	db        *bbolt.DB    // nil after Close or a failed reopen
	closed    bool         // guarded by reopening
	copied    bool         // a complete copy is waiting to replace the file; guarded by reopening

	unsynced *bbolt.Tx // pins a commit whose final sync failed; see MakeDurable

	recheckAt      time.Time // zero if no Recheck is scheduled
	recheckBackoff await.Backoff

	commit func(*bbolt.Tx) error // (*bbolt.Tx).Commit, unless a test replaces it
}

// View runs fn in a read transaction. The data that fn reads is valid only until it returns.
func (s *Store) View(fn func(*bbolt.Tx) error) error {
	tx, err := s.lockAndBegin(false)
	if err != nil {
		return err
	}
	defer s.mu.RUnlock()
	return s.error(Guarded(func() error {
		defer tx.Rollback()
		return fn(tx)
	}))
}

// lockAndBegin starts a transaction and leaves s.mu read-locked. It reopens the file if necessary, because bbolt does
// not recover from a failed mmap, for example when memory is low.
func (s *Store) lockAndBegin(writable bool) (tx *bbolt.Tx, err error) {
	for reopened := false; ; reopened = true {
		s.mu.RLock()
		db := s.db
		switch err = s.verifyBeforeLocked(writable); {
		case err != nil:
		case db == nil:
			err = bolterrors.ErrInvalidMapping
		default:
			tx, err = s.beginLocked(writable)
		}
		if err == nil {
			return tx, nil
		}
		s.mu.RUnlock()
		if reopened || !errors.Is(err, bolterrors.ErrInvalidMapping) {
			return nil, s.error(err)
		}
		if err := s.reopen(db); err != nil {
			return nil, err
		}
	}
}

// Update runs fn in a transaction and commits it. An error means that nothing changed, unless committed is true. In
// that case the error wraps ErrUncertain: readers see the change, but it may not be on disk.
func (s *Store) Update(fn func(*bbolt.Tx) error) (committed bool, err error) {
	if err := s.MakeDurable(); err != nil {
		s.noteWrite(err)
		return false, err
	}
	committed, err = s.write(fn)
	// Repair a failed sync immediately, because it cannot be detected after a restart. If the repair fails, the next
	// Update retries and reports the error.
	_ = s.MakeDurable()
	return committed, err
}

func (s *Store) write(fn func(*bbolt.Tx) error) (committed bool, err error) {
	tx, err := s.lockAndBegin(true)
	if err != nil {
		s.noteWrite(err)
		return false, err
	}
	defer s.mu.RUnlock()
	id, triedCommit := tx.ID(), false
	defer func() {
		if committed {
			s.txid.Store(int64(id))
			_ = s.verifyFileLocked() // records the new size; the next transaction reports an error
		}
		if triedCommit { // any other error is either damage, which is already recorded, or comes from fn
			s.noteWrite(err)
		}
	}()
	err = Guarded(func() error {
		defer tx.Rollback()
		Must(fn(tx))
		triedCommit = true
		return s.commit(tx)
	})
	if err == nil {
		return true, nil
	}
	// Check whether the failed commit has written its meta page.
	_ = Guarded(func() error {
		tx, err := s.beginLocked(false)
		if err != nil {
			return err
		}
		committed = tx.ID() == id
		if committed && s.sync {
			s.unsynced = tx
			return nil
		}
		return tx.Rollback()
	})
	if committed {
		err = fmt.Errorf("%w: %w", ErrUncertain, err)
	}
	return committed, s.error(err)
}

func (s *Store) Close() error {
	err := s.MakeDurable()
	if s.unsynced != nil && !s.locksLost.Load() {
		_ = Guarded(s.unsynced.Rollback)
	}
	s.unsynced = nil
	s.reopening.Lock()
	defer s.reopening.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	err = errors.Join(err, s.closeDBLocked())
	s.closed = true
	s.unwatchLocked()
	if s.removeDir != "" {
		err = errors.Join(err, os.RemoveAll(s.removeDir))
	}
	return s.error(err)
}

func (s *Store) Path() string { return s.path }

func (s *Store) WhileIdle(fn func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn()
}

// SetCommit replaces (*bbolt.Tx).Commit, so that a test can make commits fail.
func (s *Store) SetCommit(commit func(*bbolt.Tx) error) {
	s.WhileIdle(func() { s.commit = commit })
}

func (s *Store) error(err error) error {
	if err == nil {
		return nil
	}
	if fsutil.IsFull(err) && !errors.Is(err, ErrUncertain) && !errors.Is(err, ErrDiskFull) {
		err = fmt.Errorf("%w: %w", ErrDiskFull, err)
	}
	reported := s.wrap(s.path, err)
	if isDamage(err) { // check err, because wrap may have replaced the type
		s.damage.CompareAndSwap(nil, &reported)
	}
	return reported
}
