package inbox

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

func TestTxValidatesNames(t *testing.T) {
	longest := strings.Repeat("x", 32<<10)
	b := openTemporary(t, journal)
	for i, tc := range []struct {
		bucket, key string
		valid       bool
	}{
		{"b", "\x00", true},
		{longest, longest, true},
		{"", "k", false},
		{watermarkBucket, "k", false},
		{"b", "", false},
		{longest + "x", "k", false},
		{"b", longest + "x", false},
	} {
		err := b.Update(t.Context(), func(tx *Tx) error {
			deleteErr, putErr := tx.Delete(tc.bucket, []byte(tc.key)), tx.Put(tc.bucket, []byte(tc.key), nil)
			if (deleteErr == nil) != tc.valid || (putErr == nil) != tc.valid {
				t.Errorf("case %d: got %v and %v, want valid = %v", i, deleteErr, putErr, tc.valid)
			}
			return nil
		})
		if err != nil {
			t.Errorf("case %d: %v", i, err)
		}
	}
}

func TestTxLimitsItsTotalSize(t *testing.T) {
	tx := &Tx{layers: []*layer{newLayer()}}
	tx.top().bytes = maxTxBytes - 1000
	if err := errors.Join(tx.Put("bucket", []byte("one"), make([]byte, 400)), tx.Delete("bucket", []byte("two"))); err != nil {
		t.Fatal(err)
	}
	left := 1000 - 400 - 2*(len("bucketone")+store.RecordOverhead) - len("key")
	err := tx.Put("bucket", []byte("key"), make([]byte, left+1))
	if limit, ok := errors.AsType[*codec.LimitError](err); !ok || limit.Size != 16<<20+1 {
		t.Errorf("got %v, want a limit that is exceeded by one byte", err)
	}
	if err := tx.Put("bucket", []byte("key"), make([]byte, left)); err != nil {
		t.Error(err)
	}
}

func TestTxIsUnusableAfterItsFunctionReturns(t *testing.T) {
	b, key := openTemporary(t, journal), []byte("key")
	var leaked []*Tx
	err := errors.Join(b.Update(t.Context(), func(tx *Tx) error {
		leaked = append(leaked, tx)
		return tx.Put("b", key, key)
	}), b.View(func(tx *Tx) error {
		leaked = append(leaked, tx)
		wantEqual(t, "Put in a View", tx.Put("b", key, nil), ErrReadOnly)
		return nil
	}))
	wantEqual(t, "error", err, nil)
	unused := b.deferredTx()
	<-callWithTx(&unused.Tx, func(*Tx) error { return nil })
	for _, tx := range append(leaked, &unused.Tx) {
		tx.SetResult(key)
		wantEqual(t, "Put", tx.Put("b", key, nil), ErrTxDone)
		if tx.Get("b", key) != nil || slices.Collect(keysOf(tx.Range("b", nil))) != nil || tx.result != nil {
			t.Error("a finished transaction still works")
		}
	}
	wantEqual(t, "a finished transaction has taken the worker", unused.op != nil, false)
	unused.rollback()
}

func compareTx(tx *Tx, model map[string]string, prefix string) error {
	var got, want []string
	for k, v := range tx.Range("b", []byte(prefix)) {
		got = append(got, string(k)+"="+string(v))
	}
	for _, k := range slices.Sorted(maps.Keys(model)) {
		if strings.HasPrefix(k, prefix) {
			want = append(want, k+"="+model[k])
		}
	}
	value, found := model[prefix]
	if v := tx.Get("b", []byte(prefix)); !slices.Equal(got, want) || (v != nil) != found || string(v) != value {
		return fmt.Errorf("%q: got the value %q and the range %q, want %q and %q", prefix, v, got, value, want)
	}
	return nil
}

func TestTxBehavesLikeAMap(t *testing.T) {
	type write struct{ key, value, read string }
	key := rapid.StringOfN(rapid.RuneFrom([]rune("abc")), 1, 3, -1)
	writes := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) write {
		return write{key.Draw(t, "key"), rapid.SampledFrom([]string{"1", "2", "", "delete"}).Draw(t, "value"), key.Draw(t, "read")}
	}), 3, 8)
	checkJournalInbox(t, func(t *rapid.T, b *journalInbox) {
		committed := make(map[string]string)
		for range 4 {
			model, writes := maps.Clone(committed), writes.Draw(t, "writes")
			outcome := rapid.SampledFrom([]error{nil, nil, errRollback}).Draw(t, "outcome")
			err := b.Update(t.Context(), func(tx *Tx) (err error) {
				for _, w := range writes {
					if w.value == "delete" {
						err = errors.Join(err, tx.Delete("b", []byte(w.key)))
						delete(model, w.key)
					} else {
						err = errors.Join(err, tx.Put("b", []byte(w.key), []byte(w.value)))
						model[w.key] = w.value
					}
					err = errors.Join(err, compareTx(tx, model, w.read), compareTx(tx, model, ""))
				}
				if err != nil {
					return err
				}
				return outcome
			})
			if err != outcome {
				t.Fatalf("got %v, want %v", err, outcome)
			}
			if outcome == nil {
				committed = model
			}
			if err := b.View(func(tx *Tx) error { return compareTx(tx, committed, "") }); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestRangeReadsLargeValuesInChunks(t *testing.T) {
	b := openTemporary(t, journal)
	err := errors.Join(b.Update(t.Context(), func(tx *Tx) (err error) {
		for i, size := range []int{chunkBytes / 2, chunkBytes/2 - 2, 0, 0} {
			err = errors.Join(err, tx.Put("b", []byte{'a' + byte(i)}, make([]byte, size)))
		}
		return err
	}), b.View(func(tx *Tx) error {
		c := chunk{bucket: "b", pairs: make(map[string][]byte)}
		err := tx.base.fill(&c, 100)
		wantEqual(t, "first key of the second chunk", c.next, "d")
		wantEqual(t, "keys", strings.Join(slices.Collect(keysOf(tx.Range("b", nil))), ""), "abcd")
		return err
	}))
	wantEqual(t, "error", err, nil)
}
