package store

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// reopen verifies and opens the file. stale is the database that the caller wants replaced, or nil if none is open. If
// s.db differs, another goroutine has already reopened the file. reopen never creates a file, because an empty one
// would hide the data loss.
func (s *Store) reopen(stale *bbolt.DB) error {
	s.reopening.Lock()
	defer s.reopening.Unlock()
	if s.closed {
		return s.error(ErrClosed)
	}
	if s.db != stale {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.verifyFileLocked(); err != nil { // the copy must not replace a file that an operator has put there
		return s.error(err)
	}
	// Rename before closing if the OS allows it, so that no other process can lock the old file in between.
	if s.copied && s.disk.Rename(s.path+newSuffix, s.path) == nil {
		s.copied = false
		s.unwatchLocked()
	}
	_ = s.closeDBLocked()
	if s.copied {
		if err := s.disk.Rename(s.path+newSuffix, s.path); err != nil {
			return s.error(err)
		}
		s.copied = false
		s.unwatchLocked()
	}
	if s.sync {
		if err := s.disk.SyncDir(filepath.Dir(s.path)); err != nil {
			return s.error(err)
		}
	}
	db, err := openFile(s.path, s.sync)
	if err != nil {
		return s.error(err)
	}
	s.db = db
	s.txid.Store(0) // a commit that failed to remap the file may or may not be in it
	if err := s.watchLocked(db); err != nil {
		_ = s.closeDBLocked()
		return s.error(err)
	}
	return nil
}

// MakeDurable moves the contents to a new file if the last commit's final sync failed. It returns nil when everything
// that readers can see is on disk.
//
// After that failure, the disk may still have the previous meta page, while bbolt already treats the previous tree as
// free space. Another write could therefore destroy the only durable tree. Retrying the sync proves nothing, since
// Linux marks the failed page as clean.
func (s *Store) MakeDurable() error {
	if s.unsynced == nil {
		return nil
	}
	s.mu.RLock()
	err := s.verifyFileLocked()
	s.mu.RUnlock()
	if err != nil {
		return s.error(err)
	}
	if err := copyTo(s.disk, s.path+newSuffix, s.unsynced); err != nil {
		return s.error(fmt.Errorf("a sync failed, and writes need a new copy of the file: %w", err))
	}
	_ = Guarded(s.unsynced.Rollback)
	s.unsynced = nil
	return s.switchToCopy()
}

// switchToCopy replaces the file with its finished copy. After an error, the next transaction retries.
func (s *Store) switchToCopy() error {
	s.reopening.Lock()
	s.copied = true
	old := s.db
	s.reopening.Unlock()
	return s.reopen(old)
}

func copyTo(disk fsutil.Disk, path string, from io.WriterTo) error {
	f, err := disk.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = from.WriteTo(f)
	err = errors.Join(err, f.Sync(), f.Close())
	if err != nil {
		_ = disk.Remove(path)
	}
	return err
}

// rollbackGuard prevents a failed commit on a damaged file from crashing the process.
//
// To roll back a commit, bbolt walks the whole file in a separate goroutine, where a panic cannot be recovered. bbolt
// logs the failure first, so the guard acts as its logger and verifies the file at that point. If the file is damaged,
// the guard unwinds the commit to Guarded. The pages that the commit allocated stay unused until the file is reopened.
type rollbackGuard struct {
	*bbolt.DefaultLogger // discards all output
	file                 *os.File
}

func (g *rollbackGuard) Errorf(format string, args ...any) {
	switch step, _, _ := strings.Cut(format, " "); step {
	case "spilling", "growing", "writing", "writeMeta": // the steps of Commit that roll back
	default:
		return
	}
	if err := verifyPages(g.file); err != nil {
		Must(fmt.Errorf("%w; found after: %s", err, fmt.Sprintf(format, args...)))
	}
}
