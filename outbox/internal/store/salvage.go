package store

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Rescue is called when a salvage has copied all reachable pages to tx. The function that it returns gets the keys
// and values in the unreachable pages, and may add them to tx. They can be outdated or meaningless.
type Rescue func(tx *bbolt.Tx) func(k, v []byte)

// Salvage replaces a file whose structure is damaged by one with all that can be read of it, and keeps the
// old one under the path kept. It returns the number of copied pairs of key and value. If nothing can be
// read, the error wraps cause and nothing has changed. No Store may have the file open.
func Salvage(dir, name string, cause error, rescue Rescue, wrap Wrap) (kept string, count int, err error) {
	file := &Store{path: filepath.Join(dir, name), wrap: wrap}
	fresh := file.path + ".salvage"
	if err := os.Remove(fresh); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", 0, file.error(err)
	}
	count, err = copyReadable(file.path, dir, filepath.Base(fresh), rescue, wrap)
	if err != nil || count == 0 {
		_ = os.Remove(fresh)
		return "", 0, file.error(cmp.Or(err, cause))
	}
	kept = DamagedName(file.path)
	if err := keep(file.path, kept); err != nil {
		return "", 0, file.error(err)
	}
	return kept, count, file.error(os.Rename(fresh, file.path))
}

const damagedSuffix = ".damaged-"

// DamagedName returns the path under which a damaged file is kept.
func DamagedName(path string) string {
	return path + damagedSuffix + time.Now().UTC().Format("20060102T150405.000")
}

// HasDamagedCopy reports whether a file with a DamagedName of path exists.
func HasDamagedCopy(path string) bool {
	kept, _ := fs.Glob(os.DirFS(filepath.Dir(path)), filepath.Base(path)+damagedSuffix+"*")
	return len(kept) > 0
}

// keep gives a file a second name, or makes a copy where it can have none.
func keep(path, kept string) error {
	if os.Link(path, kept) == nil {
		return nil
	}
	from, err := os.Open(path)
	if err != nil {
		return err
	}
	defer from.Close()
	return copyTo(fsutil.OS{}, kept, from)
}

// copyReadable copies what it can read of the file at path to a new one, and returns how
// many pairs of key and value that was.
func copyReadable(path, dir, fresh string, rescue Rescue, wrap Wrap) (count int, err error) {
	to, err := Open(dir, fresh, true, wrap)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, to.Close()) }()
	// It is one transaction, since a partial copy is of no use.
	_, err = to.Update(func(tx *bbolt.Tx) error {
		p := &pages{damaged: func(error) error { return nil }} // the owner finds what is missing
		p.pair = func(path [][]byte, k, v []byte, sequence uint64) error {
			if !fitsLayout(path, v) {
				return nil
			}
			b := tx.Cursor().Bucket() // the root
			for _, name := range path {
				b = b.Bucket(name)
				if b == nil {
					return nil // it is in a bucket that did not belong
				}
			}
			if v == nil {
				return EnsureBucket(b, k).SetSequence(sequence)
			}
			count++
			return b.Put(k, v)
		}
		var offer func(k, v []byte)
		p.orphan = func(k, v []byte) {
			if offer == nil {
				offer = rescue(tx)
			}
			offer(k, v)
		}
		if err := p.walk(path); err != nil {
			return wrap(path, err)
		}
		return nil
	})
	return count, err
}
