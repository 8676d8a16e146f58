package inbox

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/codec"
)

// A View keeps its snapshot while updates modify and grow the file.
func TestUpdateWithinView(t *testing.T) {
	t.Parallel()
	b := openTemporary(t, journal)
	const n = 1000
	key := func(i int) []byte { return fmt.Appendf(nil, "%04d", i) }
	each := func(first, step int, do func(*Tx, []byte) error) {
		err := b.Update(t.Context(), func(tx *Tx) (err error) {
			for i := first; i < n; i += step {
				err = errors.Join(err, do(tx, key(i)))
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	each(1, 2, func(tx *Tx, k []byte) error { return tx.Put("journal", k, k) })
	want := effects(t, b)
	err := b.View(func(tx *Tx) error {
		for round := range 2 {
			var got []string
			for _, v := range tx.Range("journal", nil) {
				if got = append(got, string(v)); len(got) == 1 {
					each(round, 5, func(tx *Tx, k []byte) error { return tx.Put("journal", k, make([]byte, 2<<10)) })
					each(round, 3, func(tx *Tx, k []byte) error { return tx.Delete("journal", k) })
				}
			}
			if len(got) != n/2 || !slices.Equal(got, want) {
				t.Errorf("round %d: Range = %.8q, want the snapshot's values", round, got)
			}
		}
		for i := range n {
			if v := tx.Get("journal", key(i)); i%2 == 0 && v != nil || i%2 == 1 && !slices.Equal(v, key(i)) {
				t.Fatalf("key %d: got %.8q, want the snapshot's value", i, v)
			}
		}
		if slices.Equal(effects(t, b), want) {
			t.Error("a later View does not see the updates")
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestViewFallsTooFarBehind(t *testing.T) {
	t.Parallel()
	b := openTemporary(t, journal)
	err := b.View(func(tx *Tx) error {
		tx.base.undo.bytes = maxUndoBytes
		if err := b.Update(t.Context(), func(tx *Tx) error { return tx.Put("b", []byte("k"), []byte("new")) }); err != nil {
			t.Error(err)
		}
		if v := tx.Get("b", []byte("k")); v != nil {
			t.Errorf("the View sees the later value %q", v)
		}
		return nil
	})
	if !errors.As(err, new(*codec.LimitError)) {
		t.Error(err)
	}
}

// A loop that moves entries does not visit them again.
func TestRangeIgnoresItsOwnWrites(t *testing.T) {
	b, visited := openTemporary(t, journal), ""
	err := b.Update(t.Context(), func(tx *Tx) (err error) {
		for _, k := range []byte("abcdefgh") {
			err = errors.Join(err, tx.Put("b", []byte{k}, nil))
		}
		return err
	})
	err = errors.Join(err, b.Update(t.Context(), func(tx *Tx) (err error) {
		for k := range tx.Range("b", nil) {
			visited += string(k)
			err = errors.Join(err, tx.Delete("b", k), tx.Put("b", append([]byte("z"), k...), nil))
		}
		return err
	}))
	if err != nil || visited != "abcdefgh" {
		t.Errorf("visited %s with error %v, want abcdefgh", visited, err)
	}
}
