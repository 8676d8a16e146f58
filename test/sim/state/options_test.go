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

func TestNodeWithOtherOptionsIsRefusedAndStopsNoOther(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		must(t, nodes[0].flags.Set("k", "v"))
		odd, err := parley.ShareMapWith[string](w.bare("odd"), "flags", parley.MapOptions{Owned: true})
		must(t, err)
		err = odd.Synced(t.Context())
		if !errors.Is(err, cluster.ErrOtherOptions) || !strings.Contains(err.Error(), "with owned keys, and the other with no option") {
			t.Errorf("Synced: %v", err)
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
