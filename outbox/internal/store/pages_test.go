package store

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// soundFile returns an intact file with every page structure: branches, leaves, overflow pages, and both nested and
// inline buckets.
func soundFile(t testing.TB) []byte {
	t.Helper()
	dir := t.TempDir()
	s, err := Open(dir, fileName, false, unwrapped)
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second round leaves free pages
		if _, err := s.Update(func(tx *bbolt.Tx) error {
			for _, name := range []string{"queues", "user"} {
				b, err := tx.CreateBucketIfNotExists([]byte(name))
				if err != nil {
					return err
				}
				inner, err := b.CreateBucketIfNotExists([]byte("inner"))
				if err != nil {
					return err
				}
				n := map[string]int{"queues": 40, "user": 2}[name]
				for i := range n {
					key := fmt.Appendf(nil, "key-%03d", i)
					if err := inner.Put(key, []byte(strings.Repeat("v", n*i/2))); err != nil {
						return err
					}
					if _, err := b.CreateBucketIfNotExists(key); err != nil {
						return err
					}
				}
				if n > 2 {
					if err := inner.Put([]byte("over"), make([]byte, 10_000)); err != nil {
						return err
					}
				}
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(filepath.Join(dir, fileName))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestPageWalkFindsAllEntries(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "x")
	if err := os.WriteFile(path, soundFile(t), 0o600); err != nil {
		t.Fatal(err)
	}
	count := make(map[string]int)
	p := &pages{damaged: func(err error) error { return err }}
	p.pair = func(path [][]byte, k, v []byte, _ uint64) error {
		name := string(bytes.Join(append(path[:len(path):len(path)], k), []byte("/")))
		if v != nil {
			name = string(bytes.Join(path, []byte("/")))
		}
		count[name]++
		return nil
	}
	if err := p.walk(path); err != nil {
		t.Fatal(err)
	}
	// The count is one for the bucket plus one for each pair in it.
	for name, want := range map[string]int{"queues": 1, "user": 1, "queues/inner": 42, "user/inner": 3, "queues/key-039": 1} {
		if count[name] != want {
			t.Errorf("%s has %d, want %d", name, count[name], want)
		}
	}
}

// Any file that the page verifier accepts must be safe for bbolt to open, read and write. Every four bytes of input
// are a three-byte offset and an XOR mask.
func FuzzPages(f *testing.F) {
	sound := soundFile(f)
	page := os.Getpagesize()
	fuzzing.AddSlow(f, []byte{0, 0, 0, 0})
	for n := 2; n*page < len(sound); n++ {
		for _, at := range []int{8, 10, 12, 16, 24} {
			at += n * page
			fuzzing.AddSlow(f, []byte{byte(at >> 16), byte(at >> 8), byte(at), 1})
		}
	}
	dir := f.TempDir()
	f.Fuzz(func(t *testing.T, changes []byte) {
		b := append([]byte(nil), sound...)
		for c := changes; len(c) >= 4; c = c[4:] {
			at := int(c[0])<<16 | int(c[1])<<8 | int(c[2])
			if at %= len(b); at >= 2*page { // skip the two meta pages, which have checksums
				b[at] ^= c[3]
			}
		}
		path := filepath.Join(dir, fmt.Sprint(os.Getpid()))
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		salvage := &pages{
			pair:    func([][]byte, []byte, []byte, uint64) error { return nil },
			damaged: func(error) error { return nil },
			orphan:  func(_, _ []byte) {},
		}
		if err := salvage.walk(path); err != nil {
			t.Errorf("salvage failed instead of skipping the damage: %v", err)
		}
		db, err := openFile(path, false)
		if err != nil {
			if !errors.As(err, new(*DamagedError)) {
				t.Errorf("openFile = %v, want a DamagedError", err)
			}
			return
		}
		defer db.Close()
		err = db.Update(func(tx *bbolt.Tx) error {
			return tx.ForEach(func(_ []byte, b *bbolt.Bucket) error {
				return b.ForEachBucket(func(name []byte) error {
					inner := b.Bucket(name)
					return errors.Join(inner.Put([]byte("key-010x"), make([]byte, 3000)), inner.Delete([]byte("key-001")))
				})
			})
		})
		if err != nil {
			t.Errorf("writing to a verified file: %v", err)
		}
	})
}

// A Store remains usable after reopen, which follows a lost mapping.
func TestReopen(t *testing.T) {
	t.Parallel()
	s, err := Open(t.TempDir(), fileName, false, unwrapped)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	write := func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists([]byte("b"))
		if err != nil {
			return err
		}
		return b.Put([]byte("k"), []byte("v"))
	}
	if _, err := s.Update(write); err != nil {
		t.Fatal(err)
	}
	if err := s.reopen(s.db); err != nil {
		t.Fatal(err)
	}
	if committed, err := s.Update(write); err != nil || !committed {
		t.Fatalf("Update = %v, %v, want true, nil", committed, err)
	}
	if err := s.View(func(tx *bbolt.Tx) error {
		if string(tx.Bucket([]byte("b")).Get([]byte("k"))) != "v" {
			t.Error("the value is missing after reopen")
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}
