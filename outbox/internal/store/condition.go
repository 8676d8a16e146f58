package store

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/limit/ratelog"
)

// DisabledError is returned by every transaction of a Store whose file is unusable.
type DisabledError struct {
	Reason string
	Advice string
}

func (e *DisabledError) Error() string { return e.Reason }

// Remedy returns e.Advice, for callers that cannot import this package.
func (e *DisabledError) Remedy() string { return e.Advice }

func changedFile(how string) *DisabledError {
	return &DisabledError{
		Reason: "it was " + how + " while it was in use",
		Advice: "restart the node, and always stop it before you restore or move its files",
	}
}

// Disabled returns a Store that never touches the file at path, and fails every transaction with cause.
func Disabled(path string, cause *DisabledError, wrap Wrap) *Store {
	s := &Store{path: path, wrap: wrap}
	s.disabled.Store(cause)
	return s
}

// condition tracks the health of a Store, including whether its file is still the one that it opened.
type condition struct {
	// These two fields change only while Store.mu is write-locked.
	absolute string      // the absolute path, which survives a change of the working directory
	opened   fs.FileInfo // nil if the file has no path to verify

	size atomic.Int64 // a lower bound on the file's size
	txid atomic.Int64 // ID of the latest commit, or 0 if there was none since opening

	verified atomic.Pointer[time.Time] // when the file was last found intact; nil if the latest check failed

	disabled   atomic.Pointer[DisabledError] // never cleared
	locksLost  atomic.Bool                   // bbolt panicked while holding its locks, so any further call would block
	writeError atomic.Pointer[error]         // error of the latest write
	// damage is the damage that a transaction has found. It is never cleared, because a later success may have used
	// other pages.
	damage atomic.Pointer[error]
}

const damageRemedy = "check the disk and restart the node, which then repairs the file or reports how to replace it"

// s.mu is write-locked.
func (s *Store) watchLocked(db *bbolt.DB) (err error) {
	if s.temporary {
		return nil
	}
	if s.absolute, err = filepath.Abs(s.path); err != nil {
		return err
	}
	if s.opened, err = fileOf(db).Stat(); err != nil {
		return err
	}
	s.size.Store(s.opened.Size())
	return nil
}

// unwatchLocked stops verifying the file, before the Store replaces or closes it. s.mu is write-locked.
func (s *Store) unwatchLocked() {
	s.opened = nil
	s.txid.Store(0)
}

func fileOf(db *bbolt.DB) *os.File { return db.Logger().(*rollbackGuard).file }

// verifyFileLocked returns a *DisabledError if the file is unusable. s.mu is held.
//
// Writes to an unlinked file would be lost at the next start, and bbolt crashes on a truncated file. A file that is
// moved back becomes usable again.
func (s *Store) verifyFileLocked() error {
	if cause := s.disabled.Load(); cause != nil {
		return cause
	}
	if s.opened == nil {
		return nil
	}
	s.verified.Store(nil)
	began := time.Now()
	least := s.size.Load() // load before Stat, because a concurrent commit may grow the file
	now, err := os.Stat(s.absolute)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return changedFile("removed")
	case err != nil: // the open descriptor may still work
		return nil
	case !os.SameFile(s.opened, now):
		return changedFile("replaced")
	case now.Size() < least:
		return s.disable(changedFile("truncated"))
	}
	s.size.CompareAndSwap(least, now.Size())
	s.verified.Store(&began)
	return nil
}

// verifyInterval is how long reads rely on an earlier check of the file's path.
const verifyInterval = 10 * time.Millisecond

// verifyBeforeLocked verifies the file before a new transaction. To keep reads cheap, most of them check only the size
// of the open file, since an unlinked file still has its committed data. The size check cannot be skipped: bbolt would
// fault on a truncated file while holding its locks, and block other transactions forever.
func (s *Store) verifyBeforeLocked(writable bool) error {
	if !writable && s.db != nil && s.isVerified() {
		least := s.size.Load()
		if size, err := fileOf(s.db).Seek(0, io.SeekEnd); err == nil && size >= least { // bbolt does not use the offset
			return nil
		}
	}
	return s.verifyFileLocked()
}

// Check returns the error with which a read would fail to begin. It relies on a recent verification of the file, so it
// usually needs no system call.
func (s *Store) Check() error {
	if s.isVerified() && s.disabled.Load() == nil {
		return nil
	}
	return s.View(func(*bbolt.Tx) error { return nil })
}

func (s *Store) isVerified() bool {
	at := s.verified.Load()
	return at != nil && time.Since(*at) < verifyInterval
}

func (s *Store) disable(cause *DisabledError) error {
	s.disabled.CompareAndSwap(nil, cause)
	return s.disabled.Load()
}

// beginLocked starts a transaction, and verifies that the file has not been overwritten in place. s.mu is read-locked.
func (s *Store) beginLocked(writable bool) (tx *bbolt.Tx, err error) {
	if cause := s.disabled.Load(); cause != nil {
		return nil, cause
	}
	latest := s.txid.Load()
	err = Guarded(func() (err error) {
		tx, err = s.db.Begin(writable)
		return err
	})
	if isDamage(err) { // Begin reads only the meta pages
		s.locksLost.Store(true)
		return nil, s.disable(changedFile("overwritten, truncated or lost by the disk"))
	}
	if err != nil {
		return nil, err
	}
	// An unexpected ID means that the file was overwritten. A reader may see a newer ID, from a commit that the writer
	// has not recorded yet.
	if id := int64(tx.ID()); latest > 0 && (id < latest || writable && id != latest+1) {
		_ = Guarded(tx.Rollback)
		return nil, s.disable(changedFile("overwritten"))
	}
	return tx, nil
}

// s.mu is write-locked.
func (s *Store) closeDBLocked() error {
	db := s.db
	s.db = nil
	switch {
	case db == nil:
		return nil
	case s.locksLost.Load(): // db.Close would block, so the memory mapping stays until the process exits
		unlock(fileOf(db))
		return fileOf(db).Close()
	}
	return Guarded(db.Close)
}

// Condition reports the Store's most serious problem, without waiting for transactions. In order of severity, it
// reports why the Store is disabled, damage that a transaction has found, or the error of the latest write. The first
// two come with a remedy. All results are empty for a healthy Store.
func (s *Store) Condition() (disabled, remedy, writeError string) {
	cause := s.disabled.Load()
	if s.mu.TryRLock() {
		cause, _ = errors.AsType[*DisabledError](s.verifyFileLocked())
		s.mu.RUnlock()
	}
	if cause != nil {
		return fmt.Sprint(s.error(cause)), cause.Advice, ""
	}
	if err := s.damage.Load(); err != nil {
		return "", damageRemedy, (*err).Error()
	}
	if err := s.writeError.Load(); err != nil {
		return "", "", (*err).Error()
	}
	return "", "", ""
}

func (s *Store) noteWrite(err error) {
	if err == nil {
		s.writeError.Store(nil)
	} else if !errors.As(err, new(*DisabledError)) && !errors.Is(err, ErrClosed) {
		s.writeError.Store(new(err))
	}
}

// LogWriteError logs a failed commit through the function to. A disabled store fails every commit, so its errors go to
// quiet instead.
func LogWriteError(to func(string, ...any), quiet *ratelog.Log, err error, args ...any) {
	args = append(args, slog.Any("err", err))
	if cause, ok := errors.AsType[*DisabledError](err); ok {
		quiet.Error("this store is disabled", append(args, slog.String("remedy", cause.Advice))...)
		return
	}
	to("writing to disk failed", args...)
}
