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

// newSuffix marks a file that is not complete yet.
const newSuffix = ".new"

// emptySuffix marks the files of createFile. A crash may leave one as a link to the store,
// so it must differ from newSuffix, whose file copyTo truncates.
const emptySuffix = ".empty"

// lockWait is how long a process that is just ending gets to release the file.
const lockWait = time.Second

// Open opens the file called name in dir, and creates both if need be.
// Errors, which wrap gets: ErrInUse, a *DamagedError, or the system's.
func Open(dir, name string, sync bool, wrap Wrap) (*Store, error) {
	s := &Store{
		disk: fsutil.OS{}, path: filepath.Join(dir, name), sync: sync, wrap: wrap,
		commit: (*bbolt.Tx).Commit, recheckBackoff: recheckPauses,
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
	// A crash in createFile or during a copy leaves a file that takes room.
	unfinished, _ := fs.Glob(os.DirFS(dir), name+emptySuffix+"*")
	for _, file := range append(unfinished, name+newSuffix) {
		_ = os.Remove(filepath.Join(dir, file))
	}
	return s, nil
}

// openFile verifies the structure of a file, which bbolt would trust, and opens it.
func openFile(path string, sync bool) (*bbolt.DB, error) {
	if err := verifyFile(path); err != nil {
		return nil, err
	}
	return openRaw(path, &bbolt.Options{NoSync: !sync}, os.OpenFile)
}

// createFile creates a whole file or none. It does not replace the file
// of a process that was quicker, which would go on writing to a file without a name.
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
	return os.Rename(fresh, path) // the file system has no links
}

// verifyFile reads all of a file. Errors: *DamagedError, or the system's.
func verifyFile(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	cacheHeadByPage(file)
	// The shared lock keeps writers out meanwhile. bbolt unlocks only the files that it writes, and
	// closes its descriptor after a failure, so the lock must be one of file too.
	defer unlock(file)
	db, err := openRaw(path, &bbolt.Options{ReadOnly: true}, func(string, int, os.FileMode) (*os.File, error) {
		return duplicate(file)
	})
	if errors.Is(err, ErrInUse) {
		return err
	}
	if err != nil {
		return cmp.Or(new(pages).begin(file), err) // bbolt has no error of its own for a truncated file
	}
	return errors.Join(verifyPages(file), Guarded(db.Close))
}

// verifyPages checks every page that is in use, by the page size that the file states.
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

// These two buckets hold buckets, which hold values. All other buckets of a file hold values.
const (
	QueuesBucket = "queues"
	UserBucket   = "user"
)

// fitsLayout reports whether a value, or with nil a bucket, is where the files of package outbox have one.
func fitsLayout(path [][]byte, value []byte) bool {
	bucket := len(path) == 0 ||
		len(path) == 1 && (string(path[0]) == QueuesBucket || string(path[0]) == UserBucket)
	return bucket == (value == nil) && len(path) <= 2
}

// openRaw is bbolt.Open that gives up the file when bbolt panics over it.
func openRaw(path string, opts *bbolt.Options, open func(string, int, os.FileMode) (*os.File, error)) (db *bbolt.DB, err error) {
	guard := &rollbackGuard{DefaultLogger: &bbolt.DefaultLogger{Logger: log.New(io.Discard, "", 0)}}
	opts.Logger = guard
	opts.Timeout = lockWait
	opts.FreelistType = bbolt.FreelistMapType
	// The list of free pages is made anew from the pages in use. A damaged one would overwrite
	// them, and each commit is smaller without it.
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
	// Where an open file can be removed, that is done now, so that a killed process leaves nothing behind.
	if os.RemoveAll(dir) != nil {
		s.removeDir = dir
	}
	return s, nil
}
