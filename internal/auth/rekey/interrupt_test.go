package rekey_test

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
)

// Node d stops responding partway through a rotation, and the caller times out. The other nodes must end up with only
// the old key.
func TestInterruptedRotationWithdrawsItsKey(t *testing.T) {
	for _, answered := range []int{1, 2} { // d responds only to the list request, or to the list and add requests
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, "a", "b", "c", "d")
			answer, calls := w.nodes["d"].handler, 0
			w.set(func() {
				w.nodes["d"].handler = func(ctx context.Context, from string, body []byte) ([]byte, error) {
					hangs := false
					w.set(func() { calls++; hangs = calls > answered })
					if hangs {
						<-ctx.Done()
						return nil, ctx.Err()
					}
					return answer(ctx, from, body)
				}
			})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			start := time.Now()
			if id, _, err := w.nodes["a"].keys.Rotate(ctx); err == nil || id != "" || time.Since(start) != time.Second {
				t.Errorf("Rotate = %q, %v after %v; want no ID and an error after 1s", id, err, time.Since(start))
			}
			time.Sleep(15 * time.Second)
			w.want(t, []string{cluster.KeyID(initialKey())}, "a", "b", "c")
		})
	}
}

// Interrupted rotations can leave unused keys behind. Rotate must succeed even if such keys have filled the keyrings.
func TestRotateWithFullRings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b", "c")
		for range 7 {
			if _, _, err := w.nodes["b"].keys.Add(t.Context(), nil); err != nil {
				t.Fatal(err)
			}
		}
		id, _, err := w.nodes["a"].keys.Rotate(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		w.want(t, []string{id}, "a", "b", "c")
	})
}

func TestKeyIDsAreChecked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "a", "b")
		for _, ids := range [][]string{{"\x1b[2Jabcd"}, {"1a2b3c4d", ""}, {"1a2b3c4d\n"}, slices.Repeat([]string{"1a2b3c4d"}, 9)} {
			w.set(func() {
				w.nodes["b"].handler = func(context.Context, string, []byte) ([]byte, error) {
					return json.Marshal(map[string]any{"ids": ids})
				}
			})
			if n := w.nodes["a"].keys.List(t.Context())["b"]; n.Err == nil || n.IDs != nil {
				t.Errorf("List accepted the invalid key IDs %q", ids)
			}
		}
	})
}
