package outbox

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"log"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/parley-mesh/parley/internal/durable"
)

// store is a bbolt file whose damage and I/O failures become errors, never a crash. Reads may
// run concurrently; update, makeDurable, shrink and close belong to one writer.
type store struct {
	path      string
	sync      bool
	removeDir string // when it is closed; "": it stays

	// db changes under both locks. mu is write-locked only once that is certain, because a
	// waiting writer would block a reader that holds it already.
	reopening sync.Mutex
	mu        sync.RWMutex // read-locked by each transaction
	db        *bbolt.DB    // nil after close and after a failed reopen
	closed    bool         // guarded by reopening
	copied    bool         // guarded by reopening: a complete copy waits to replace the file

	unsynced *bbolt.Tx // pins a commit whose last sync failed, see makeDurable

	commit func(*bbolt.Tx) error // (*bbolt.Tx).Commit, or what a test makes of it
}

// newSuffix marks a file that is not complete yet.
const newSuffix = ".new"

// emptySuffix marks the files of createFile. A crash may leave one as a link to the store,
// so it must differ from newSuffix, whose file copyTo truncates.
const emptySuffix = ".empty"

// lockWait is how long one waits for a process that is just ending to give up the file.
const lockWait = time.Second

// openStore opens the file called name in dir, and makes both when they are not there.
// Errors: *StoreError around ErrInUse, a *DamagedError, or the system's.
func openStore(dir, name string, sync bool) (*store, error) {
	s := &store{path: filepath.Join(dir, name), sync: sync, commit: (*bbolt.Tx).Commit}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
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

// createFile makes a file that is there as a whole or not at all. It does not replace the file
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
	return errors.Join(verifyPages(file), guarded(db.Close))
}

// verifyPages checks every page that is in use, by the page size that the file states.
func verifyPages(file *os.File) error {
	p := &pages{
		pair: func(path [][]byte, k, v []byte, _ uint64) error {
			if !belongs(path, v) {
				return brokenPage("%.64q is not what it should be", k)
			}
			return nil
		},
		damaged: func(err error) error { return err },
	}
	return p.walkFile(file)
}

// belongs reports whether a value, or with nil a bucket, is where our files have one.
func belongs(path [][]byte, value []byte) bool {
	bucket := len(path) == 0 ||
		len(path) == 1 && (bytes.Equal(path[0], bucketQueues) || bytes.Equal(path[0], bucketUser))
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
	err = guarded(func() (err error) {
		db, err = bbolt.Open(path, 0o600, opts)
		return err
	})
	if isDamage(err) && guard.file != nil {
		unlock(guard.file)
		_ = guard.file.Close()
	}
	for _, bad := range []error{bolterrors.ErrInvalid, bolterrors.ErrChecksum, bolterrors.ErrVersionMismatch} {
		if errors.Is(err, bad) {
			err = &DamagedError{What: "file structure", Text: bad.Error()}
		}
	}
	if errors.Is(err, bolterrors.ErrTimeout) {
		err = ErrInUse
	}
	return db, err
}

// guarded calls fn, which uses bbolt and none of the program's code. bbolt trusts its file, and
// panics or reads beyond its mapping if that is damaged; this becomes a *DamagedError.
func guarded(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch p := recover().(type) {
		case nil:
		case txFailure:
			err = p.err
		default:
			err = brokenPage("%v", p)
		}
	}()
	return fn()
}

// must ends the transaction if err is not nil, by unwinding into guarded as bbolt itself does.
// No caller could go on after a failed write.
func must(err error) {
	if err != nil {
		panic(txFailure{err})
	}
}

type txFailure struct{ err error }

// ensureBucket returns a bucket of a transaction or of another bucket, which it creates if necessary.
func ensureBucket(in interface {
	CreateBucketIfNotExists([]byte) (*bbolt.Bucket, error)
}, name []byte) *bbolt.Bucket {
	b, err := in.CreateBucketIfNotExists(name)
	must(err)
	return b
}

// pairs yields the keys and values of b from first on. b may be nil, and must not change meanwhile.
func pairs(b *bbolt.Bucket, first []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		if b == nil {
			return
		}
		cursor := b.Cursor()
		for k, v := cursor.Seek(first); k != nil && yield(k, v); {
			k, v = cursor.Next()
		}
	}
}

// lookup is b.Get for a bucket that may be nil.
func lookup(b *bbolt.Bucket, key []byte) []byte {
	if b == nil {
		return nil
	}
	return b.Get(key)
}

// view runs fn in a read transaction. What fn reads is valid until it returns.
func (s *store) view(fn func(*bbolt.Tx) error) error {
	tx, err := s.lockAndBegin(false)
	if err != nil {
		return err
	}
	defer s.mu.RUnlock()
	return s.error(guarded(func() error {
		defer tx.Rollback()
		return fn(tx)
	}))
}

// lockAndBegin starts a transaction and leaves s.mu read-locked. It reopens the file if
// needed: bbolt does not recover by itself from a failure to map it, as when memory is short.
func (s *store) lockAndBegin(writable bool) (tx *bbolt.Tx, err error) {
	for reopened := false; ; reopened = true {
		s.mu.RLock()
		db := s.db
		if err = bolterrors.ErrInvalidMapping; db != nil {
			err = guarded(func() (err error) {
				tx, err = db.Begin(writable)
				return err
			})
		}
		if err == nil {
			return tx, nil
		}
		s.mu.RUnlock()
		if reopened || !errors.Is(err, bolterrors.ErrInvalidMapping) {
			return nil, s.error(err)
		}
		if err := s.reopen(db); err != nil {
			return nil, err
		}
	}
}

// update runs fn in a transaction and commits it. An error
// is a *StoreError and means that nothing changed, unless committed is true. Then
// it wraps ErrUncertain: readers see the change, but it may not be on disk.
func (s *store) update(fn func(*bbolt.Tx) error) (committed bool, err error) {
	if err := s.makeDurable(); err != nil {
		return false, err
	}
	committed, err = s.write(fn)
	// At once, since the next process could not tell that a sync failed. The next update
	// repeats it and reports its error.
	_ = s.makeDurable()
	return committed, err
}

func (s *store) write(fn func(*bbolt.Tx) error) (committed bool, err error) {
	tx, err := s.lockAndBegin(true)
	if err != nil {
		return false, err
	}
	defer s.mu.RUnlock()
	id := tx.ID()
	err = guarded(func() error {
		defer tx.Rollback()
		must(fn(tx))
		return s.commit(tx)
	})
	if err == nil {
		return true, nil
	}
	// Did the commit get as far as its meta page?
	_ = guarded(func() error {
		tx, err := s.db.Begin(false)
		if err != nil {
			return err
		}
		if committed = tx.ID() == id; committed && s.sync {
			s.unsynced = tx
			return nil
		}
		return tx.Rollback()
	})
	if committed {
		err = fmt.Errorf("%w: %w", ErrUncertain, err)
	}
	return committed, s.error(err)
}

func (s *store) close() error {
	err := s.makeDurable()
	if s.unsynced != nil {
		_ = guarded(s.unsynced.Rollback)
		s.unsynced = nil
	}
	s.reopening.Lock()
	defer s.reopening.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.db != nil {
		err = errors.Join(err, guarded(s.db.Close))
	}
	s.db, s.closed = nil, true
	if s.removeDir != "" {
		err = errors.Join(err, os.RemoveAll(s.removeDir))
	}
	return s.error(err)
}

// error wraps what bbolt or the system said, unless that is nil or wrapped already.
func (s *store) error(err error) error {
	if err == nil || errors.As(err, new(*StoreError)) {
		return err
	}
	if durable.IsFull(err) && !errors.Is(err, ErrUncertain) {
		err = fmt.Errorf("%w: %w", ErrDiskFull, err)
	}
	return &StoreError{Path: s.path, Err: err}
}
