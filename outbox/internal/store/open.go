package store

import (
	"cmp"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// newSuffix marks a file that is still being written.
const newSuffix = ".new"

// emptySuffix marks the temporary files of createFile. It must differ from newSuffix: a crash may leave such a file
// behind as a hard link to the store, and copyTo would truncate it.
const emptySuffix = ".empty"

// lockWait is how long to wait for an exiting process to release the file.
const lockWait = time.Second

// Open opens the file called name in dir, creating both if necessary. It can fail with ErrInUse, a *DamagedError or a
// system error, each converted by wrap.
func Open(dir, name string, sync bool, wrap Wrap) (*Store, error) {
	s := &Store{
		disk: fsutil.OS{}, path: filepath.Join(dir, name), sync: sync, wrap: wrap,
		commit: (*bbolt.Tx).Commit, recheckBackoff: recheckBackoff,
	}
	if err := fsutil.MkdirAll(dir, 0o700); err != nil {
		return nil, s.error(err)
	}
	if _, err := os.Stat(s.path); errors.Is(err, os.ErrNotExist) {
		if err := createFile(s.path, sync); err != nil {
			return nil, s.error(err)
		}
	}
	if err := s.reopen(nil); err != nil {
		return nil, err
	}
	// Remove the temporary files of a createFile or a copy that crashed.
	unfinished, _ := fs.Glob(os.DirFS(dir), name+emptySuffix+"*")
	for _, file := range append(unfinished, name+newSuffix) {
		_ = os.Remove(filepath.Join(dir, file))
	}
	return s, nil
}

// openFile verifies the structure of a file before opening it, because bbolt does not.
func openFile(path string, sync bool) (*bbolt.DB, error) {
	if err := verifyFile(path); err != nil {
		return nil, err
	}
	return openRaw(path, &bbolt.Options{NoSync: !sync}, os.OpenFile)
}

// createFile creates an empty database atomically. It does not replace a file that another process created first,
// because that process would keep writing to the unlinked file.
func createFile(path string, sync bool) error {
	fresh := path + emptySuffix + rand.Text()
	defer os.Remove(fresh)
	db, err := openRaw(fresh, &bbolt.Options{NoSync: !sync}, os.OpenFile)
	if err == nil {
		err = db.Close()
	}
	if err != nil {
		return err
	}
	_ = os.Link(fresh, path)
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	return os.Rename(fresh, path) // the file system does not support hard links
}

func verifyFile(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	cacheHeadByPage(file)
	// bbolt takes a shared lock, which keeps writers out during the check. It does not unlock a read-only file, and it
	// closes its descriptor on failure. Give it a duplicate descriptor, so that the lock can still be released through
	// file.
	defer unlock(file)
	db, err := openRaw(path, &bbolt.Options{ReadOnly: true}, func(string, int, os.FileMode) (*os.File, error) {
		return duplicate(file)
	})
	if errors.Is(err, ErrInUse) {
		return err
	}
	if err != nil {
		return cmp.Or(new(pages).begin(file), err) // bbolt has no specific error for a truncated file
	}
	return errors.Join(verifyPages(file), Guarded(db.Close))
}

func verifyPages(file *os.File) error {
	p := &pages{
		pair: func(path [][]byte, k, v []byte, _ uint64) error {
			if !fitsLayout(path, v) {
				return brokenStructure("%.64q has an unexpected value", k)
			}
			return nil
		},
		damaged: func(err error) error { return err },
	}
	return p.walkFile(file)
}

// These two top-level buckets contain nested buckets of values. All other buckets contain only values.
const (
	QueuesBucket = "queues"
	UserBucket   = "user"
)

// fitsLayout reports whether the outbox and inbox formats allow a value at path, or a bucket if value is nil.
func fitsLayout(path [][]byte, value []byte) bool {
	bucket := len(path) == 0 ||
		len(path) == 1 && (string(path[0]) == QueuesBucket || string(path[0]) == UserBucket)
	return bucket == (value == nil) && len(path) <= 2
}

func openRaw(path string, opts *bbolt.Options, open func(string, int, os.FileMode) (*os.File, error)) (db *bbolt.DB, err error) {
	guard := &rollbackGuard{DefaultLogger: &bbolt.DefaultLogger{Logger: log.New(io.Discard, "", 0)}}
	opts.Logger = guard
	opts.Timeout = lockWait
	opts.FreelistType = bbolt.FreelistMapType
	// Rebuild the freelist from the pages in use. A damaged freelist would cause those pages to be overwritten, and
	// commits are smaller without one.
	opts.NoFreelistSync = true
	opts.NoStatistics = true
	opts.OpenFile = func(name string, flag int, mode os.FileMode) (*os.File, error) {
		var err error
		guard.file, err = open(name, flag, mode)
		return guard.file, err
	}
	err = Guarded(func() (err error) {
		db, err = bbolt.Open(path, 0o600, opts)
		return err
	})
	if isDamage(err) && guard.file != nil {
		unlock(guard.file)
		_ = guard.file.Close()
	}
	for _, bad := range []error{bolterrors.ErrInvalid, bolterrors.ErrChecksum, bolterrors.ErrVersionMismatch} {
		if errors.Is(err, bad) {
			err = brokenStructure("%v", bad)
		}
	}
	if errors.Is(err, bolterrors.ErrTimeout) {
		err = ErrInUse
	}
	return db, err
}

// OpenTemporary opens a file that is never synced, in a new directory below parent. Close removes it.
func OpenTemporary(parent, name string, wrap Wrap) (*Store, error) {
	dir, err := os.MkdirTemp(parent, "parley-inbox-")
	if err != nil {
		return nil, err
	}
	s, err := Open(dir, name, false, wrap)
	if err != nil {
		_ = os.RemoveAll(dir)
		return nil, err
	}
	s.WhileIdle(func() { s.temporary, s.opened = true, nil })
	// Remove the open file now if the OS allows it, so that a killed process leaves nothing behind.
	if os.RemoveAll(dir) != nil {
		s.removeDir = dir
	}
	return s, nil
}
