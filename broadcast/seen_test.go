package broadcast

import (
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"pgregory.net/rapid"
)

// keysOf returns the keys of the first count messages of each sender. The first sender is instance 1, and so on.
func keysOf(count uint64, senders ...string) (keys []key) {
	for i, sender := range senders {
		for seq := range count {
			keys = append(keys, key{sender, wirefmt.NewID(uint64(i+1), seq+1)})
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
		var latest []key
		t.Repeat(map[string]func(*rapid.T){
			"put": func(t *rapid.T) {
				k, value := rapid.SampledFrom(keys).Draw(t, "key"), rapid.Int().Draw(t, "value")
				if _, ok := values[k]; ok {
					t.Skip("the key is in the window")
				}
				w.put(k, value)
				if len(latest) == size {
					delete(values, latest[0])
					latest = latest[1:]
				}
				latest, values[k] = append(latest, k), value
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
				}
			},
		})
	})
}
