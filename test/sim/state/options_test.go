//go:build integration

package state

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
)

func TestNodeWithOtherOptionsIsRefusedAndBlocksNoOther(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		must(t, nodes[0].flags.Set("k", "v"))
		odd, err := parley.ShareMapWith[string](w.bare("odd"), "flags", parley.MapOptions{Owned: true})
		must(t, err)
		err = odd.Synced(t.Context())
		if !errors.Is(err, cluster.ErrOtherOptions) || !strings.Contains(err.Error(), "uses owned keys, and the peer uses no option") {
			t.Errorf("Synced returned %v, want ErrOtherOptions with both settings", err)
		}
		time.Sleep(time.Second)
		for i := range 4 {
			n := w.start(fmt.Sprint("late", i))
			must(t, n.flags.Synced(w.timeout(time.Second)))
			w.wantKeys(n, 1)
			nodes = append(nodes, n)
		}
		w.stopTogether(nodes...)
		must(t, odd.Synced(w.timeout(10*time.Second)))
	})
}

func TestJoinerMergesALargeMapAsItArrives(t *testing.T) {
	for name, options := range map[string]parley.MapOptions{"plain": {}, "aged": {MaxAge: time.Hour}, "owned": ownedKeys} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				for _, writer := range []string{"a", "b"} {
					n := w.openFlags(w.bare(writer), options)
					for i := range 100 {
						must(t, n.flags.Set(fmt.Sprint(writer, i), strings.Repeat("x", 1000)))
					}
				}
				time.Sleep(10 * time.Second)
				w.SetLinks(slowLink)
				flags, err := parley.ShareMapWith[string](w.bare("joiner"), "flags", options)
				must(t, err)
				w.within(time.Minute, "the joiner has some keys", func() bool { return flags.Len() > 0 && flags.Len() < 200 })
				must(t, flags.Synced(t.Context()))
				if flags.Len() != 200 {
					t.Errorf("the joiner has %d keys, want 200", flags.Len())
				}
			})
		})
	}
}
