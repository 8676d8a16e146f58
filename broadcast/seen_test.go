package broadcast

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

// keysOf returns the keys of the first count messages of each sender. The first sender is instance 1, and so on.
func keysOf(count uint64, senders ...string) (keys []key) {
	for i, sender := range senders {
		for seq := range count {
			keys = append(keys, key{sender, codec.NewID(uint64(i+1), seq+1)})
		}
	}
	return keys
}

func TestWindowRemembersTheLatestMessages(t *testing.T) {
	keys := keysOf(6, "x", "y")
	property.Check(t, 300, func(t *rapid.T) {
		size := rapid.IntRange(2, 5).Draw(t, "size")
		w := newWindow[int](size)
		values := make(map[key]int)
		var latest, evicted []key
		t.Repeat(map[string]func(*rapid.T){
			"put": func(t *rapid.T) {
				k, value := rapid.SampledFrom(keys).Draw(t, "key"), rapid.Int().Draw(t, "value")
				if _, ok := values[k]; ok {
					t.Skip("the key is in the window")
				}
				w.put(k, value)
				if len(latest) == size {
					delete(values, latest[0])
					evicted, latest = append(evicted, latest[0]), latest[1:]
				}
				latest, values[k] = append(latest, k), value
			},
			"update": func(t *rapid.T) {
				k, value := rapid.SampledFrom(keys).Draw(t, "key"), rapid.Int().Draw(t, "value")
				w.update(k, value)
				if _, ok := values[k]; ok {
					values[k] = value
				}
			},
			"forget": func(t *rapid.T) {
				k := rapid.SampledFrom(keys).Draw(t, "key")
				w.forget(k)
				delete(values, k)
			},
			"": func(t *rapid.T) {
				for _, k := range keys {
					want, wantOK := values[k]
					if got, ok := w.get(k); got != want || ok != wantOK {
						t.Fatalf("get(%v) = %d, %v; want %d, %v", k, got, ok, want, wantOK)
					}
					wantOld := slices.ContainsFunc(evicted, func(e key) bool { return e.from == k.from && e.id.Seq() >= k.id.Seq() })
					if got := w.isOld(k); got != wantOld {
						t.Fatalf("isOld(%v) = %v, want %v after evicting %v", k, got, wantOld, evicted)
					}
				}
			},
		})
	})
}

func TestWindowIsBoundedWithManySenders(t *testing.T) {
	const size = 3
	w := newWindow[int](size)
	for i := range 100 {
		w.put(key{fmt.Sprint("sender", i), codec.NewID(1, 1)}, 0)
		if len(w.vals) > size || len(w.floors) > size+1 {
			t.Fatalf("got %d messages and %d senders, want at most %d and %d", len(w.vals), len(w.floors), size, size+1)
		}
	}
}

func TestNoMessageIsNewTwice(t *testing.T) {
	keys := keysOf(12, "x", "y")
	property.Check(t, 300, func(t *rapid.T) {
		const size = 3
		received := gossipIDs{inOrder: newWindow[uint64](size), outOfOrder: newWindow[uint64](size)}
		comparesClocks := rapid.Bool().Draw(t, "comparesClocks")
		accepted := make(map[bool][]key) // by route.isInOrder
		t.Repeat(map[string]func(*rapid.T){"arrive": func(t *rapid.T) {
			k := rapid.SampledFrom(keys).Draw(t, "key")
			_, isKnown := received.get(k)
			isNew := !isKnown && !received.isOld(k, comparesClocks)

			// A message is rejected only if it is a duplicate, or if a later message from the same sender has been
			// evicted.
			want := true
			for _, all := range accepted {
				evicted := all[:max(0, len(all)-size)]
				isLater := func(e key) bool { return e.from == k.from && e.id.Seq() > k.id.Seq() }
				if slices.Contains(all, k) || slices.ContainsFunc(evicted, isLater) {
					want = false
				}
			}
			if isNew != want {
				t.Fatalf("%v is new: got %v, want %v after %v", k, isNew, want, accepted)
			}
			if isNew {
				by := route{isInOrder: rapid.Bool().Draw(t, "isInOrder")}
				received.put(k, by)
				accepted[by.isInOrder] = append(accepted[by.isInOrder], k)
			}
		}})
	})
}

func TestSeenIDsOutlastAFullQueue(t *testing.T) {
	received := newGossipIDs()
	if got := min(received.inOrder.size, received.outOfOrder.size); got < maxQueued {
		t.Errorf("the smaller window has %d IDs, want at least %d", got, maxQueued)
	}
}
