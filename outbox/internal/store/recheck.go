package store

import (
	"errors"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/await"
)

const (
	// recheckBytes is the disk space that must be available before a full disk counts as writable again.
	recheckBytes = 256 << 10

	// maxGrowth is the largest step by which bbolt grows a file. A smaller file doubles in size.
	maxGrowth = 16 << 20
)

// recheckBackoff spaces out the rechecks, because each failed commit verifies the whole file.
var recheckBackoff = await.Backoff{Min: 2 * time.Second, Max: 30 * time.Second}

// RecheckDue returns a channel that fires when the writer should call Recheck. The channel is nil unless writes
// are failing, so a healthy Store has no timer.
func (s *Store) RecheckDue() <-chan time.Time {
	// Do not recheck after damage, because an empty commit cannot show that the damaged page is readable again.
	if s.writeError.Load() == nil || s.damage.Load() != nil || s.disabled.Load() != nil {
		s.recheckAt, s.recheckBackoff = time.Time{}, recheckBackoff
		return nil
	}
	if s.recheckAt.IsZero() {
		s.recheckAt = time.Now().Add(s.recheckBackoff.Next())
	}
	return time.After(time.Until(s.recheckAt))
}

// Recheck commits an empty transaction, so that the write error of an idle Store does not outlast its cause.
func (s *Store) Recheck() {
	s.recheckAt = time.Time{}
	// An empty transaction needs no disk space, so it would succeed while new records still fail.
	if err := s.writeError.Load(); err != nil && errors.Is(*err, ErrDiskFull) && s.tryToGrow() != nil {
		return
	}
	_, _ = s.Update(func(*bbolt.Tx) error { return nil }) // Condition reports the result
}

// tryToGrow tests whether the disk, the quota and the file size limit allow the file to grow. It uses a scratch file,
// because deliveries on a full disk depend on the free pages of the Store's own file.
func (s *Store) tryToGrow() error {
	dir := filepath.Dir(s.path)
	if s.temporary { // the file's directory may have been removed
		dir = filepath.Dir(dir)
	}
	scratch, err := os.CreateTemp(dir, filepath.Base(s.path)+emptySuffix) // after a crash, Open removes it
	if err != nil {
		return err
	}
	defer os.Remove(scratch.Name())
	size := s.size.Load()
	_, err = scratch.WriteAt(make([]byte, recheckBytes), max(size+min(size, maxGrowth)-recheckBytes, 0))
	return errors.Join(err, scratch.Sync(), scratch.Close())
}
