package store

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// The TestBbolt tests pin the undocumented behavior of bbolt on which Parley relies. Each comment identifies the code
// that needs attention if the test fails after an upgrade.

var sampleBucket = []byte("sample")

const sampleKeys = 500

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// openSample returns a Store with branches, overflow pages, free pages, empty values, inline buckets and sequences.
func openSample(t *testing.T) *Store {
	t.Helper()
	s, err := Open(t.TempDir(), fileName, false, unwrapped)
	check(t, err)
	t.Cleanup(func() { s.Close() })
	for range 2 {
		update(t, s, func(tx *bbolt.Tx) {
			b := EnsureBucket(tx, sampleBucket)
			for i := range uint64(sampleKeys) {
				Must(b.Put(SeqKey(i), bytes.Repeat([]byte{byte(i)}, int(i))))
			}
			Must(b.Put(SeqKey(1), bytes.Repeat([]byte("large"), os.Getpagesize())))
			inline := EnsureBucket(EnsureBucket(tx, []byte(QueuesBucket)), []byte("inline"))
			Must(errors.Join(inline.Put([]byte("empty"), nil), inline.SetSequence(7), b.SetSequence(9)))
		})
	}
	return s
}

func update(t *testing.T, s *Store, fn func(*bbolt.Tx)) {
	t.Helper()
	_, err := s.Update(func(tx *bbolt.Tx) error {
		fn(tx)
		return nil
	})
	check(t, err)
}

func view(t *testing.T, s *Store, fn func(*bbolt.Tx)) {
	t.Helper()
	check(t, s.View(func(tx *bbolt.Tx) error {
		fn(tx)
		return nil
	}))
}

func putLarge(tx *bbolt.Tx) error {
	return EnsureBucket(tx, []byte("large")).Put([]byte("k"), make([]byte, 4<<20))
}

func overwrite(t *testing.T, s *Store, page, offset int, data []byte) {
	t.Helper()
	file, err := os.OpenFile(s.path, os.O_WRONLY, 0)
	check(t, err)
	_, err = file.WriteAt(data, int64(page*os.Getpagesize()+offset))
	check(t, errors.Join(err, file.Close()))
}

func damageSampleBucket(t *testing.T, s *Store) {
	t.Helper()
	view(t, s, func(tx *bbolt.Tx) {
		overwrite(t, s, int(tx.Bucket(sampleBucket).Root()), 0, bytes.Repeat([]byte{0xff}, pageHeader))
	})
}

// entry is a value or a bucket in a file.
type entry struct {
	path, key, value string
	isBucket         bool
	sequence         uint64
}

func newEntry(path [][]byte, k, v []byte, sequence uint64) entry {
	return entry{string(bytes.Join(path, []byte("/"))), string(k), string(v), v == nil, sequence}
}

// readWithBbolt lists a file through bbolt's API.
func readWithBbolt(t *testing.T, s *Store) (all []entry) {
	t.Helper()
	var list func(path [][]byte, b *bbolt.Bucket)
	list = func(path [][]byte, b *bbolt.Bucket) {
		for k, v := range Pairs(b, nil) {
			if inner := b.Bucket(k); inner != nil {
				all = append(all, newEntry(path, k, nil, inner.Sequence()))
				list(append(path, k), inner)
			} else {
				all = append(all, newEntry(path, k, v, 0))
			}
		}
	}
	view(t, s, func(tx *bbolt.Tx) { list(nil, tx.Cursor().Bucket()) })
	return all
}

// readPages lists a file with this package's parser.
func readPages(t *testing.T, s *Store) (p *pages, all []entry) {
	t.Helper()
	p = &pages{damaged: func(err error) error { return err }}
	p.pair = func(path [][]byte, k, v []byte, sequence uint64) error {
		all = append(all, newEntry(path, k, v, sequence))
		return nil
	}
	check(t, p.walkFile(fileOf(s.db)))
	return p, all
}

// privateField returns a pointer to an unexported field of db. Tests use it to inject I/O errors.
func privateField[T any](db *bbolt.DB, names ...string) *T {
	v := reflect.ValueOf(db).Elem()
	for _, name := range names {
		v = v.FieldByName(name)
	}
	return reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Interface().(*T)
}

// failWrites makes db's page writes fail with ENOSPC: meta pages if ofMeta is true, and all other pages otherwise.
func failWrites(db *bbolt.DB, ofMeta bool) {
	*privateField[func([]byte, int64) (int, error)](db, "ops", "writeAt") = func(b []byte, offset int64) (int, error) {
		if isMeta := offset < int64(2*os.Getpagesize()); isMeta == ofMeta {
			return 0, syscall.ENOSPC
		}
		return fileOf(db).WriteAt(b, offset)
	}
}

// pages.begin must parse the meta pages, and choose between them, exactly as bbolt does.
func TestBboltMetaLayout(t *testing.T) {
	s := openSample(t)
	compare := func() (txid int) {
		p, _ := readPages(t, s)
		view(t, s, func(tx *bbolt.Tx) {
			got := []int64{p.pageSize, int64(p.root), int64(p.high) * p.pageSize, int64(p.txid)}
			want := []int64{int64(s.db.Info().PageSize), int64(tx.Cursor().Bucket().Root()), tx.Size(), int64(tx.ID())}
			if !slices.Equal(got, want) {
				t.Errorf("page size, root, size and transaction ID are %v; bbolt has %v", got, want)
			}
		})
		return int(p.txid)
	}
	previous := compare()
	update(t, s, func(tx *bbolt.Tx) { EnsureBucket(tx, []byte("new")) })
	latest := compare()
	overwrite(t, s, latest%2, pageHeader+metaSize-8, []byte("checksum"))
	check(t, s.reopen(s.db))
	if got := compare(); got != previous {
		t.Errorf("with a damaged meta page, the transaction is %d, want %d", got, previous)
	}
}

// pages.go parses branches, leaves and buckets.
func TestBboltPageLayout(t *testing.T) {
	s := openSample(t)
	_, got := readPages(t, s)
	if want := readWithBbolt(t, s); len(want) < sampleKeys || !slices.Equal(got, want) {
		t.Errorf("the parser's %d entries differ from bbolt's %d", len(got), len(want))
	}
	if bbolt.MaxKeySize != maxKeySize {
		t.Errorf("bbolt allows keys of %d bytes, want %d", bbolt.MaxKeySize, maxKeySize)
	}
}

// orphans.go can recognize a leaf page that has lost its header only if the element table fits into one page and the
// data follows without gaps.
func TestBboltPacksLeaves(t *testing.T) {
	s := openSample(t)
	p, all := readPages(t, s)
	missing := make(map[[2]string]bool)
	for _, e := range all {
		if !e.isBucket {
			missing[[2]string{e.key, e.value}] = true
		}
	}
	clear(p.seen)
	check(t, p.orphans(func(k, v []byte) { delete(missing, [2]string{string(k), string(v)}) }))
	if len(missing) > 0 {
		t.Errorf("not found: %.8q", slices.Collect(maps.Keys(missing)))
	}
}

// maxLeafBytes assumes at most four large values in a leaf.
func TestBboltSplitsALeafOfFiveLargeValues(t *testing.T) {
	s, name := openSample(t), []byte("five")
	update(t, s, func(tx *bbolt.Tx) {
		for i := range uint64(5) {
			Must(EnsureBucket(tx, name).Put(SeqKey(i), make([]byte, os.Getpagesize())))
		}
	})
	view(t, s, func(tx *bbolt.Tx) {
		if leaves := tx.Bucket(name).Stats().LeafPageN; leaves < 2 {
			t.Errorf("the bucket has %d leaves, want at least 2", leaves)
		}
	})
}

// verifyPages ignores unreachable pages and PunchUnused erases them, so bbolt must not keep a freelist there.
func TestBboltNeedsOnlyReachablePages(t *testing.T) {
	s := openSample(t)
	p, want := readPages(t, s)
	for id := 2; id < len(p.seen); id++ {
		if !p.seen[id] {
			overwrite(t, s, id, 0, make([]byte, p.pageSize))
		}
	}
	check(t, s.reopen(s.db))
	view(t, s, func(tx *bbolt.Tx) {
		for err := range tx.Check() {
			t.Error(err)
		}
	})
	if !slices.Equal(readWithBbolt(t, s), want) {
		t.Error("the contents have changed")
	}
}

// On a full disk, the outbox's tombstones and the inbox's watermarks must fit into pages that earlier commits freed.
func TestBboltReusesFreedPages(t *testing.T) {
	s := openSample(t)
	_, err := s.Shrink(false) // only spareBytes are free now
	check(t, err)
	var settled uint64
	for i := range uint64(50) {
		update(t, s, func(tx *bbolt.Tx) { Must(EnsureBucket(tx, MetaBucket).Put(keyNode, SeqKey(i))) })
		if p, _ := readPages(t, s); i == 0 {
			settled = p.high
		} else if p.high != settled {
			t.Fatalf("commit %d grew the file from %d to %d pages", i, settled, p.high)
		}
	}
}

// tryToGrow predicts the next size of the file, and verifyFileLocked treats a smaller file as truncated.
func TestBboltFileGrowth(t *testing.T) {
	s := openSample(t)
	if s.db.AllocSize != maxGrowth {
		t.Errorf("a large file grows by %d bytes, want %d", s.db.AllocSize, maxGrowth)
	}
	size := func() int64 {
		info, err := fileOf(s.db).Stat()
		check(t, err)
		return info.Size()
	}
	before := size()
	for i := uint64(0); i < 1000 && size() == before; i++ {
		update(t, s, func(tx *bbolt.Tx) { Must(tx.Bucket(sampleBucket).Put(SeqKey(sampleKeys+i), make([]byte, 16<<10))) })
	}
	update(t, s, func(tx *bbolt.Tx) { Must(tx.DeleteBucket(sampleBucket)) })
	update(t, s, func(*bbolt.Tx) {})
	if size() != 2*before {
		t.Errorf("the file went from %d to %d bytes, want twice the size", before, size())
	}
}

// beginLocked uses transaction IDs to detect an overwritten file, and Store.write uses them to detect an uncertain
// commit. Recheck relies on bbolt writing even an empty commit to disk.
func TestBboltTransactionIDs(t *testing.T) {
	s := openSample(t)
	before, _ := readPages(t, s)
	metaPages := make([]byte, 2*before.pageSize)
	check(t, before.readAt(metaPages, 0))
	idOf := func(writable bool, finish func(*bbolt.Tx) error) uint64 {
		tx, err := s.db.Begin(writable)
		check(t, err)
		id := uint64(tx.ID())
		check(t, finish(tx))
		return id - before.txid
	}
	rollback, commit := (*bbolt.Tx).Rollback, (*bbolt.Tx).Commit
	got := []uint64{idOf(false, rollback), idOf(true, rollback), idOf(true, commit), idOf(false, rollback), idOf(true, commit)}
	if want := []uint64{0, 1, 1, 1, 2}; !slices.Equal(got, want) {
		t.Errorf("the relative IDs are %v, want %v", got, want)
	}
	overwrite(t, s, 0, 0, metaPages)
	if idOf(false, rollback) != 0 {
		t.Error("Begin does not read the meta pages from the file")
	}
}

// rollbackGuard identifies a failed step of Commit by the first word of bbolt's log message. If that message does not
// precede the rollback, bbolt panics in its own goroutine and crashes this test.
func TestBboltLogsBeforeItRollsBack(t *testing.T) {
	for step, inject := range map[string]func(*bbolt.DB){
		"spilling":  func(db *bbolt.DB) { db.MaxSize = 1 },
		"writing":   func(db *bbolt.DB) { failWrites(db, false) },
		"writeMeta": func(db *bbolt.DB) { failWrites(db, true) },
	} {
		t.Run(step, func(t *testing.T) {
			s := openSample(t)
			inject(s.db)
			wantGuardedRollback(t, s, step)
		})
	}
}

func wantGuardedRollback(t *testing.T, s *Store, step string) {
	t.Helper()
	damageSampleBucket(t, s)
	committed, err := s.Update(putLarge)
	if committed || !isDamage(err) || !strings.Contains(fmt.Sprint(err), "found after: "+step) {
		t.Errorf("committed = %v, error = %v, want false and a damage error found after %s", committed, err, step)
	}
}

type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

// fsutil.IsFull needs the text of the system's error.
func TestBboltKeepsTheTextOfWriteErrors(t *testing.T) {
	s := openSample(t)
	for _, ofMeta := range []bool{false, true} {
		failWrites(s.db, ofMeta)
		if err := s.db.Update(putLarge); !fsutil.IsFull(err) {
			t.Errorf("Commit = %v, want a disk-full error", err)
		}
	}
	view(t, s, func(tx *bbolt.Tx) {
		if _, err := tx.WriteTo(fullDisk{}); !fsutil.IsFull(err) {
			t.Errorf("WriteTo = %v, want a disk-full error", err)
		}
	})
}

// [Guarded] can report a damaged page only if bbolt panics in the calling goroutine.
func TestBboltPanicsOnADamagedPage(t *testing.T) {
	s := openSample(t)
	damageSampleBucket(t, s)
	_, err := s.Update(func(tx *bbolt.Tx) error { return tx.Bucket(sampleBucket).Put(SeqKey(0), nil) })
	if !isDamage(err) {
		t.Errorf("got %v, want a *DamagedError", err)
	}
	update(t, s, func(tx *bbolt.Tx) { EnsureBucket(tx, []byte("other")) })
}

// verifyFile locks an unverified file by opening it read-only, so a read-only open must not read the tree.
func TestBboltReadOnlyOpenReadsOnlyMetaPages(t *testing.T) {
	s := openSample(t)
	damageSampleBucket(t, s)
	check(t, s.Close())
	db, err := openRaw(s.path, &bbolt.Options{ReadOnly: true}, os.OpenFile)
	check(t, err)
	check(t, db.Close())
}

// openRaw lists the errors that mean a damaged meta page.
func TestBboltErrorsForInvalidMetaPages(t *testing.T) {
	for field, offset := range map[string]int{"magic": 0, "version": 4, "checksum": metaSize - 8} {
		s := openSample(t)
		check(t, s.Close())
		for page := range 2 {
			overwrite(t, s, page, pageHeader+offset, []byte("junk"))
		}
		if _, err := openRaw(s.path, &bbolt.Options{ReadOnly: true}, os.OpenFile); !isDamage(err) {
			t.Errorf("invalid %s: got %v, want a damage error", field, err)
		}
	}
}

// ErrInUse depends on bbolt's file lock. verifyFile also requires a reader's lock to exclude writers.
func TestBboltReadersAndWritersExcludeEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), fileName)
		for _, readOnly := range [][2]bool{{false, false}, {false, true}, {true, false}} {
			first, err := openRaw(path, &bbolt.Options{ReadOnly: readOnly[0]}, os.OpenFile)
			check(t, err)
			if _, err := openRaw(path, &bbolt.Options{ReadOnly: readOnly[1]}, os.OpenFile); !errors.Is(err, ErrInUse) {
				t.Errorf("read-only %v: got %v, want ErrInUse", readOnly, err)
			}
			check(t, first.Close())
		}
	})
}

// Shrink must preserve bucket sequences, in which the outbox keeps state, and the empty values of its indexes.
func TestBboltCompactPreservesEverything(t *testing.T) {
	s := openSample(t)
	want := readWithBbolt(t, s)
	_, err := s.Shrink(false)
	check(t, err)
	if !slices.Equal(readWithBbolt(t, s), want) {
		t.Error("the contents have changed")
	}
}

// copyReadable creates top-level buckets through the bucket of a transaction's cursor.
func TestBboltRootBucketIsWritable(t *testing.T) {
	s := openSample(t)
	update(t, s, func(tx *bbolt.Tx) { EnsureBucket(tx.Cursor().Bucket(), MetaBucket) })
	view(t, s, func(tx *bbolt.Tx) {
		if tx.Bucket(MetaBucket) == nil {
			t.Error("the bucket was not created")
		}
	})
}

// The outbox consumes its indexes from the front, and keeps using the keys that it has deleted in that transaction.
func TestBboltCursorsSkipEmptiedPages(t *testing.T) {
	update(t, openSample(t), func(tx *bbolt.Tx) {
		b := tx.Bucket(sampleBucket)
		for i := range uint64(sampleKeys) {
			first, _ := b.Cursor().First()
			sought, _ := b.Cursor().Seek(nil)
			Must(b.Delete(first))
			if !bytes.Equal(first, SeqKey(i)) || !bytes.Equal(sought, first) {
				t.Fatalf("after %d deletions, First returns %x and Seek %x", i, first, sought)
			}
		}
		for k := range Pairs(b, nil) {
			t.Errorf("the emptied bucket has key %x", k)
		}
	})
}
