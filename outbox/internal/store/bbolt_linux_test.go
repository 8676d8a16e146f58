package store

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// unlock assumes that bbolt calls flock on the descriptor from Options.OpenFile, which fileOf finds through DB.Logger.
func TestBboltLocksWithFlock(t *testing.T) {
	s := openSample(t)
	other, err := os.Open(s.path)
	check(t, err)
	defer other.Close()
	tryLock := func() error { return syscall.Flock(int(other.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) }
	if err := tryLock(); !errors.Is(err, syscall.EWOULDBLOCK) {
		t.Errorf("locking an open file: got %v, want EWOULDBLOCK", err)
	}
	unlock(fileOf(s.db))
	check(t, tryLock())
}

// When the file cannot grow, fsutil.IsFull relies on the text of the system's error, and rollbackGuard relies on
// bbolt's log message.
func TestBboltReportsAFailureToGrow(t *testing.T) {
	s := openSample(t)
	check(t, s.db.Close())
	var err error
	s.db, err = openRaw(s.path, &bbolt.Options{}, func(name string, _ int, _ os.FileMode) (*os.File, error) {
		return os.Open(name) // truncating a read-only descriptor fails with EINVAL
	})
	check(t, err)
	if err := s.db.Update(putLarge); !strings.Contains(fmt.Sprint(err), syscall.EINVAL.Error()) {
		t.Errorf("got %v, want the text of EINVAL", err)
	}
	wantGuardedRollback(t, s, "growing")
}

// After a failed remap, bbolt must return ErrInvalidMapping, which tells lockAndBegin to reopen the file.
func TestBboltReportsALostMapping(t *testing.T) {
	s := openSample(t)
	s.db.MmapFlags = syscall.MAP_TYPE // not a valid type of mapping
	if err := s.db.Update(putLarge); err == nil {
		t.Fatal("the file was not remapped")
	}
	for _, transact := range []func(func(*bbolt.Tx) error) error{s.db.View, s.db.Update} {
		if err := transact(func(*bbolt.Tx) error { return nil }); !errors.Is(err, bolterrors.ErrInvalidMapping) {
			t.Errorf("got %v, want ErrInvalidMapping", err)
		}
	}
}

// beginLocked disables the Store when Begin panics, and closeDBLocked then avoids DB.Close, which would block.
func TestBboltBeginPanicsWithItsLocksHeld(t *testing.T) {
	s := openSample(t)
	overwrite(t, s, 0, 0, make([]byte, 2*os.Getpagesize()))
	if err := s.View(func(*bbolt.Tx) error { return nil }); !errors.As(err, new(*DisabledError)) || !s.locksLost.Load() {
		t.Fatalf("Begin did not panic: %v", err)
	}
	if privateField[sync.Mutex](s.db, "metalock").TryLock() {
		t.Error("bbolt has released its lock, so closeDBLocked need not leak the mapping")
	}
}

// [Guarded] turns the memory fault from reading a truncated file into an error.
func TestBboltFaultsOnATruncatedFile(t *testing.T) {
	s := openSample(t)
	err := s.View(func(tx *bbolt.Tx) error {
		Must(os.Truncate(s.path, int64(2*os.Getpagesize())))
		tx.Bucket(sampleBucket)
		return nil
	})
	if !isDamage(err) {
		t.Errorf("got %v, want a *DamagedError", err)
	}
}
