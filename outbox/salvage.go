package outbox

import (
	"cmp"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"
)

// salvage makes a new file of what can be read of one whose structure is damaged, and keeps
// the old one under another name. load then finds out what is missing. With nothing to be read the
// error is cause, and nothing has changed.
func (o *Outbox) salvage(dir string, cause error) error {
	if o.store != nil {
		if err := o.store.close(); err != nil && !isDamage(err) {
			return err
		}
		o.store = nil
	}
	file, fresh := &store{path: filepath.Join(dir, fileName)}, filepath.Join(dir, fileName+".salvage")
	path := file.path
	if err := os.Remove(fresh); err != nil && !errors.Is(err, os.ErrNotExist) {
		return file.error(err)
	}
	pairs, err := copyReadable(path, dir, filepath.Base(fresh))
	if err != nil || pairs == 0 {
		_ = os.Remove(fresh)
		return file.error(cmp.Or(err, cause))
	}
	kept := path + ".damaged-" + time.Now().UTC().Format("20060102T150405.000")
	if err := keep(path, kept); err != nil {
		return file.error(err)
	}
	if err := os.Rename(fresh, path); err != nil {
		return file.error(err)
	}
	o.count(&o.stats.Salvaged, 1)
	o.damaged(cause)
	o.log.Error("a damaged file was replaced by what could be read of it", slog.String("kept", kept), slog.Int("entries", pairs))
	o.store, err = openStore(dir, fileName, true) // which syncs the directory
	return err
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
	return copyTo(kept, from)
}

// copyReadable copies what it can read of the file at path to a new one, and returns how
// many pairs of key and value that was.
func copyReadable(path, dir, fresh string) (pairs int, err error) {
	to, err := openStore(dir, fresh, true)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, to.close()) }()
	// One transaction: half of it is worth nothing, and it is seldom.
	_, err = to.update(func(tx *bbolt.Tx) error {
		p := &pages{damaged: func(error) error { return nil }} // load finds what is missing
		p.pair = func(path [][]byte, k, v []byte, sequence uint64) error {
			if !belongs(path, v) {
				return nil
			}
			b := tx.Cursor().Bucket() // the root
			for _, name := range path {
				if b = b.Bucket(name); b == nil {
					return nil // it is in a bucket that did not belong
				}
			}
			if v == nil {
				return ensureBucket(b, k).SetSequence(sequence)
			}
			pairs++
			return b.Put(k, v)
		}
		if err := p.walk(path); err != nil {
			return &StoreError{path, err}
		}
		return nil
	})
	return pairs, err
}
