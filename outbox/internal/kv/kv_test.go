package kv

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

type journal struct {
	contents *memkv.Map
	onAppend func() error
}

func (j *journal) Load() (*memkv.Map, time.Duration) { return j.contents.Clone(), 0 }

func (*journal) Space(int64) (forJobs, forResults int64) { return 0, 0 }

func (j *journal) Append(changes memkv.WriteSet) (*memkv.Map, error) {
	err := errors.Join(j.onAppend(), j.contents.Apply(changes))
	return j.contents.Clone(), err
}

func openMemory() (*Replicated, *journal) {
	j := &journal{memkv.New(), func() error { return nil }}
	r, _ := OpenReplicated(j)
	return r, j
}

func dump(m *memkv.Map) (pairs []string) {
	for key, value := range m.From(nil) {
		pairs = append(pairs, string(key)+"="+string(value))
	}
	return pairs
}

// Raft logs and snapshots contain these keys, so the expected values must never change.
func TestMemoryLayout(t *testing.T) {
	long := strings.Repeat("n", 200)
	r, j := openMemory()
	err := r.Update(func(tx Tx) error {
		tx.EnsureBucket([]byte("meta")).Put([]byte("clock"), []byte("value"))
		queue := tx.EnsureBucket([]byte("queues")).EnsureBucket([]byte("@w"))
		queue.Put([]byte("key"), nil)
		queue.SetSequence(300)
		tx.EnsureBucket([]byte(long)).Put([]byte("k"), []byte("v"))
		return nil
	})
	want := []string{
		"\x00meta=\x00",
		"\x00" + long + "=\x00",
		"\x00queues=\x00",
		"\x04meta\x00clock=value",
		"\x06queues\x00@w=\xac\x02",
		"\x06queues\x02@w\x00key=",
		"\xc8\x01" + long + "\x00k=v",
	}
	if got := dump(j.contents); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}

func TestReadersSeeOnlyCommittedChanges(t *testing.T) {
	r, j := openMemory()
	name := []byte("bucket")
	read := func(tx Tx) error {
		if tx.Bucket(name).Exists() {
			t.Error("an uncommitted change is visible")
		}
		return nil
	}
	j.onAppend = func() error { return errors.Join(r.View(read), store.ErrDiskFull) }
	err := r.Update(func(tx Tx) error {
		tx.EnsureBucket(name)
		return nil
	})
	if !errors.Is(err, store.ErrClosed) || !errors.Is(err, store.ErrUncertain) || errors.Is(err, store.ErrDiskFull) {
		t.Errorf("Update = %v, want ErrClosed and ErrUncertain without ErrDiskFull", err)
	}
	if r.View(read) != store.ErrClosed || r.Update(read) != store.ErrClosed {
		t.Error("a transaction started after the journal had failed")
	}
}

// script performs random operations, and records everything that it reads.
type script struct {
	*rand.Rand
	reads []string
}

var errRollback = errors.New("rollback")

// name returns a short random name made of bytes that the key layout also uses as separators and lengths.
func (s *script) name(maxSize int) []byte {
	name := make([]byte, 1+s.IntN(maxSize))
	for i := range name {
		name[i] = "\x00\x01\xff"[s.IntN(3)]
	}
	return name
}

func (s *script) note(values ...any) { s.reads = append(s.reads, fmt.Sprint(values...)) }

func (s *script) run(tx Tx) error {
	s.reads = nil
	nested := []byte("\x01\x00\x01")
	for range 40 {
		if s.IntN(2) == 0 {
			s.step(tx, tx)
		} else {
			s.step(tx, tx.EnsureBucket(nested))
		}
	}
	for name := range tx.Bucket(nested).Pairs(nil) {
		s.note(name)
	}
	if s.IntN(20) == 0 && tx.Bucket(nested).Exists() {
		tx.DeleteBucket(nested)
	}
	if s.IntN(10) == 0 {
		return errRollback
	}
	return nil
}

type parent interface {
	Bucket([]byte) Bucket
	EnsureBucket([]byte) Bucket
	DeleteBucket([]byte)
}

func (s *script) step(tx Tx, in parent) {
	name, key := s.name(2), s.name(4)
	b := in.Bucket(name)
	s.note(b.Exists(), b.Sequence(), b.Get(key), b.KeyBefore(key))
	s.note(b.First())
	switch op := s.IntN(20); {
	case op < 10 || !b.Exists():
		for range 5 {
			in.EnsureBucket(name).Put(s.name(4), s.name(3)[1:])
		}
	case op < 14:
		b.Delete(key)
	case op < 15:
		in.DeleteBucket(name)
	case op < 16:
		s.note(b.NextSequence())
	default:
		other := tx.EnsureBucket(s.name(2))
		for k, v := range b.Pairs(key) {
			s.note(k, v)
			if other != b {
				other.Put(k, v)
				other.Delete(s.name(4))
				s.note(other.First())
			}
		}
	}
}

func TestBackendsAgree(t *testing.T) {
	file, err := bbolt.Open(filepath.Join(t.TempDir(), "db"), 0o600, &bbolt.Options{NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	memory, j := openMemory()
	onFile, inMemory := &script{Rand: testwait.Rand(t.Name())}, &script{Rand: testwait.Rand(t.Name())}
	for i := range 100 {
		fileErr := file.Update(func(tx *bbolt.Tx) error { return onFile.run(FileTx(tx)) })
		if err := memory.Update(inMemory.run); err != fileErr || !slices.Equal(onFile.reads, inMemory.reads) {
			t.Fatalf("transaction %d:\nfile:   %v, %q\nmemory: %v, %q", i, fileErr, onFile.reads, err, inMemory.reads)
		}
		var exported *memkv.Map
		err := file.View(func(tx *bbolt.Tx) error {
			exported = Export(tx)
			return nil
		})
		if err != nil || !slices.Equal(dump(exported), dump(j.contents)) {
			t.Fatalf("after transaction %d, the exported file differs from the journal: %v", i, err)
		}
	}
}
