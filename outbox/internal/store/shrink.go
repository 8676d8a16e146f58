package store

import (
	"errors"
	"os"

	"go.etcd.io/bbolt"
)

const compactBytes = 4 << 20

// spareBytes is how much free space a compacted file keeps, so that small commits succeed on a full disk.
const spareBytes = 64 << 10

// Shrink replaces the file with a compacted copy, and returns the size of that copy. The copy is synced before it is
// renamed, so a crash leaves either the old or the new file.
//
// If there is no space for the copy and mayPunch is set, Shrink first returns the unused pages to the file system.
func (s *Store) Shrink(mayPunch bool) (size int64, err error) {
	if err := s.MakeDurable(); err != nil {
		return 0, err
	}
	size, err = s.writeCompact()
	if errors.Is(err, ErrDiskFull) && mayPunch {
		var punchErr error
		s.WhileIdle(func() { punchErr = PunchUnused(s.path) }) // wait for readers, which might still use freed pages
		if punchErr == nil {
			size, err = s.writeCompact()
		}
	}
	if err != nil {
		return 0, err
	}
	if err := s.switchToCopy(); err != nil {
		s.dropCopy()
		return 0, err
	}
	return size, nil
}

// dropCopy discards a copy that could not replace the file, for example on Windows while another program has the file
// open. The Store continues with the old file.
func (s *Store) dropCopy() {
	s.reopening.Lock()
	defer s.reopening.Unlock()
	if s.copied {
		s.copied = false
		_ = os.Remove(s.path + newSuffix)
	}
}

func (s *Store) writeCompact() (size int64, err error) {
	path := s.path + newSuffix
	_ = os.Remove(path)
	err = s.View(func(from *bbolt.Tx) (err error) {
		to, err := openRaw(path, &bbolt.Options{NoSync: true}, os.OpenFile)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, to.Close()) }()
		Must(bbolt.Compact(to, from.DB(), compactBytes))
		spare := []byte("spare")
		Must(to.Update(func(tx *bbolt.Tx) error { return EnsureBucket(tx, spare).Put(spare, make([]byte, spareBytes)) }))
		Must(to.Update(func(tx *bbolt.Tx) error {
			size = tx.Size()
			return tx.DeleteBucket(spare)
		}))
		if s.sync {
			return to.Sync()
		}
		return nil
	})
	if err != nil {
		_ = os.Remove(path)
	}
	return size, err
}

// PunchUnused frees the disk blocks of the pages that the last commit does not use. bbolt may overwrite those pages
// at any time, so crash recovery does not need them. No transaction may be open.
func PunchUnused(path string) error {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	p := &pages{
		pair:    func([][]byte, []byte, []byte, uint64) error { return nil },
		damaged: func(err error) error { return err },
	}
	if err := p.walkFile(file); err != nil {
		return err
	}
	// Pages 0 and 1 are the meta pages. Pages from p.high onward can only hold data from failed commits.
	end := uint64(p.size / p.pageSize)
	for first := uint64(2); first < end; first++ {
		next := first
		for next < end && (next >= p.high || !p.seen[next]) {
			next++
		}
		if next > first {
			if err := punch(file, int64(first)*p.pageSize, int64(next-first)*p.pageSize); err != nil {
				return err
			}
		}
		first = next
	}
	return file.Sync() // some file systems reuse the blocks only after a sync
}
