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

// Rescue is called after Salvage has copied all reachable pages to tx. The function that it returns receives the keys
// and values in the unreachable pages, and may add them to tx. Those pairs can be outdated or garbage.
type Rescue func(tx *bbolt.Tx) func(k, v []byte)

// Salvage replaces a structurally damaged file with a copy of its readable contents. It returns the path under which
// it keeps the old file, and the number of copied key-value pairs. If nothing can be read, the error wraps cause and
// nothing has changed. No Store may have the file open.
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

func DamagedName(path string) string {
	return path + damagedSuffix + time.Now().UTC().Format("20060102T150405.000")
}

func HasDamagedCopy(path string) bool {
	kept, _ := fs.Glob(os.DirFS(filepath.Dir(path)), filepath.Base(path)+damagedSuffix+"*")
	return len(kept) > 0
}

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

func copyReadable(path, dir, fresh string, rescue Rescue, wrap Wrap) (count int, err error) {
	to, err := Open(dir, fresh, true, wrap)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, to.Close()) }()
	// Use a single transaction, since a partial copy is useless.
	_, err = to.Update(func(tx *bbolt.Tx) error {
		p := &pages{damaged: func(error) error { return nil }} // the Store's owner detects what is missing
		p.pair = func(path [][]byte, k, v []byte, sequence uint64) error {
			if !fitsLayout(path, v) {
				return nil
			}
			b := tx.Cursor().Bucket() // the root
			for _, name := range path {
				b = b.Bucket(name)
				if b == nil {
					return nil // the enclosing bucket was skipped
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
