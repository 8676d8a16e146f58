package outbox

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox/internal/inbox"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

type writeAt = func([]byte, int64) (int, error)

// internals exposes db's private write function and file, because bbolt has no public way to inject I/O errors.
func internals(db *bbolt.DB) (write *writeAt, file **os.File) {
	v := reflect.ValueOf(db).Elem()
	return (*writeAt)(unsafe.Pointer(v.FieldByName("ops").FieldByName("writeAt").UnsafeAddr())),
		(**os.File)(unsafe.Pointer(v.FieldByName("file").UnsafeAddr()))
}

// failMetaSync makes the next commit fail when it syncs its meta page. The returned function reports whether the
// database file has changed since that failure.
func failMetaSync(t *testing.T, s *store.Store) (written func() bool) {
	closed, err := os.Open(s.Path())
	if err != nil || closed.Close() != nil {
		t.Fatal(err)
	}
	alias := s.Path() + ".alias"
	if err := os.Link(s.Path(), alias); err != nil {
		t.Skip(err)
	}
	var then []byte
	s.SetCommit(func(tx *bbolt.Tx) error {
		if then != nil {
			return tx.Commit()
		}
		write, file := internals(tx.DB())
		metaEnd, realWrite, realFile := int64(2*tx.DB().Info().PageSize), *write, *file
		*write = func(b []byte, offset int64) (int, error) {
			if offset < metaEnd {
				*file = closed
			}
			return realWrite(b, offset)
		}
		err := tx.Commit()
		*write, *file = realWrite, realFile
		then, _ = os.ReadFile(alias)
		return err
	})
	return func() bool {
		now, _ := os.ReadFile(alias)
		return !bytes.Equal(then, now)
	}
}

// blockCopy prevents the store from creating a new file until unblock is called.
func blockCopy(t *testing.T, s *store.Store) (unblock func()) {
	if err := os.MkdirAll(filepath.Join(s.Path()+".new", "x"), 0o700); err != nil {
		t.Fatal(err)
	}
	return func() { os.RemoveAll(s.Path() + ".new") }
}

func TestNoWriteAfterFailedSync(t *testing.T) {
	t.Parallel()
	w, dir := newNetwork(), t.TempDir()
	o := w.node("node1").open(t, dir, Config{})
	put(t, o, "node2", "1")
	written, unblock := failMetaSync(t, o.store), blockCopy(t, o.store)
	if _, err := o.Put(t.Context(), "node2", "topic", []byte("2"), Options{}); !errors.Is(err, ErrUncertain) {
		t.Fatal(err)
	}
	if _, err := o.Put(t.Context(), "node2", "topic", []byte("rejected"), Options{}); err == nil || errors.Is(err, ErrUncertain) {
		t.Errorf("Put while no new file can be created = %v, want an error other than ErrUncertain", err)
	}
	unblock()
	put(t, o, "node2", "3")
	if err := o.Close(); err != nil || written() {
		t.Errorf("Close = %v, old file written = %v, want nil and false", err, written())
	}
	b := w.node("node2").inbox(t, t.TempDir(), journal)
	flush(t, w.node("node1").open(t, dir, Config{}))
	wantEffects(t, b, "1", "2", "3")
}

// After a failed sync, the inbox's watermark may exist only in the page cache. It must not be used to acknowledge a
// resent batch.
func TestNoAcknowledgementAfterFailedSync(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o, b := w.node("node1").open(t, t.TempDir(), Config{}), w.node("node2").inbox(t, t.TempDir(), journal)
	failMetaSync(t, b.impl.Store())
	unblock := blockCopy(t, b.impl.Store())
	put(t, o, "node2", "1")
	testwait.For(t, "a second attempt", func() bool { s := o.Stats(); return s.Unanswered+s.Delivered > 1 })
	if o.Stats().Delivered > 0 {
		t.Error("acknowledged before it was on disk")
	}
	unblock()
	flush(t, o)
	wantEffects(t, b, "1")
	if s := b.Stats(); s.Handled != 1 || s.Streams != 1 {
		t.Errorf("stats = %+v, want Handled 1 and Streams 1", s)
	}
}

// loseMapping makes s lose its memory mapping, as it would when memory runs out.
func loseMapping(t *testing.T, s *store.Store) {
	if runtime.GOOS != "linux" {
		t.Skip("relies on Linux rejecting unknown mmap flags")
	}
	_, err := s.Update(func(tx *bbolt.Tx) error {
		tx.DB().MmapFlags = 0xf
		return tx.Bucket(store.MetaBucket).Put([]byte("large"), make([]byte, 1<<20))
	})
	if !errors.Is(err, syscall.EINVAL) && (err == nil || !bytes.Contains([]byte(err.Error()), []byte("mmap"))) {
		t.Fatal(err)
	}
}

func TestReopenIsTriedAgain(t *testing.T) {
	t.Parallel()
	w := newNetwork()
	o := w.node("node1").open(t, t.TempDir(), Config{})
	put(t, o, "node2", "1")
	loseMapping(t, o.store)
	path := o.store.Path()
	if err := errors.Join(os.Rename(path, path+".away"), os.Mkdir(path, 0o700)); err != nil {
		t.Fatal(err)
	}
	for range 2 { // first a directory at the path, then no file
		if _, err := o.Put(t.Context(), "node2", "topic", nil, Options{}); err == nil || errors.Is(err, ErrClosed) {
			t.Fatal(err)
		}
		os.Remove(path)
	}
	if err := os.Rename(path+".away", path); err != nil {
		t.Fatal(err)
	}
	put(t, o, "node2", "2")
	b := w.node("node2").inbox(t, t.TempDir(), journal)
	flush(t, o)
	wantEffects(t, b, "1", "2")
}

// Reads must also reopen a file that has lost its mapping, because an inbox reads a watermark before each write.
func TestReadReopens(t *testing.T) {
	t.Parallel()
	b := newNetwork().node("node2").inbox(t, t.TempDir(), journal)
	loseMapping(t, b.impl.Store())
	wantEffects(t, b)
}

func TestOtherPageSizes(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1 << 10, 64 << 10} {
		dir := t.TempDir()
		path := filepath.Join(dir, inbox.FileName)
		db, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: size, NoFreelistSync: true})
		if err != nil || db.Close() != nil {
			t.Fatal(err)
		}
		newNetwork().node("node2").inbox(t, dir, journal).Close()
		if err := os.Truncate(path, int64(2*size-1)); err != nil {
			t.Fatal(err)
		}
		if _, err := store.Open(dir, inbox.FileName, false, wrapStoreError); !errors.As(err, new(*DamagedError)) {
			t.Errorf("file shorter than two pages of %d bytes: got %v, want a DamagedError", size, err)
		}
	}
}

func TestFailedCommitWithDamagedPageReportsBoth(t *testing.T) {
	t.Parallel()
	o := newNetwork().node("node1").open(t, t.TempDir(), Config{})
	put(t, o, "node3", string(make([]byte, 64<<10)))
	o.store.SetCommit(func(tx *bbolt.Tx) error {
		write, _ := internals(tx.DB())
		realWrite := *write
		defer func() { *write = realWrite }()
		page := int64(tx.Bucket(bucketQueues).Bucket([]byte("node3")).Root())
		if _, err := realWrite(bytes.Repeat([]byte{0xff}, 16), page*int64(tx.DB().Info().PageSize)); err != nil {
			t.Error(err)
		}
		*write = func([]byte, int64) (int, error) { return 0, syscall.ENOSPC }
		return tx.Commit()
	})
	_, err := o.Put(t.Context(), "node2", "topic", nil, Options{})
	if !errors.As(err, new(*DamagedError)) || !errors.Is(err, ErrDiskFull) {
		t.Errorf("Put = %v, want both a DamagedError and ErrDiskFull", err)
	}
	o.store.SetCommit((*bbolt.Tx).Commit)
	put(t, o, "node2", "other queues still work")
}

// The expiry index counts against no quota, so it must shrink with the queues.
func TestExpiryEntryIsRemovedWithItsMessage(t *testing.T) {
	o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true})
	id, err := o.Put(t.Context(), "node2", "t", nil, Options{TTL: 1000 * time.Hour})
	if err == nil {
		_, err = o.Remove(t.Context(), id)
	}
	if err = errors.Join(err, o.store.View(func(tx *bbolt.Tx) error {
		return tx.Bucket(bucketExpiry).ForEach(func(k, _ []byte) error { return fmt.Errorf("%q is left", k) })
	})); err != nil {
		t.Error(err)
	}
}
