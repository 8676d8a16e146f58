//go:build integration

package leaves

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

func TestNamedQueryOfACutOffLeafOmitsNoRunningNode(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.office = w.net.AddSite(netip.MustParseAddr("203.0.113.1"), simnet.NATDrops)
		w.member("home")
		a := w.leaf("a")
		w.leaf("b")
		w.settle()
		ask := func(target string) map[string]error {
			results := make(map[string]error)
			for reply, err := range parley.AskAll[[]byte](t.Context(), a.Node, target, "hello", []byte("x"), parley.QueryOptions{AliveOnly: true, Codec: codec.Raw{}}) {
				results[reply.Node] = err
			}
			return results
		}
		if got := ask("b,home"); len(got) != 2 || got["b"] != nil || got["home"] != nil {
			t.Errorf("with a home: got %v, want two replies", got)
		}
		if got := ask("b,typo"); len(got) != 1 || !errors.Is(got[""], cluster.ErrUnknownNode) {
			t.Errorf("an unknown name: got %v, want ErrUnknownNode", got)
		}

		w.office.SetUplink(simnet.Fault{Cut: true})
		time.Sleep(70 * time.Second)
		if got := ask("b,home,other"); len(got) != 3 || got["b"] != nil || got["home"] == nil || !errors.Is(got["other"], cluster.ErrNotFetched) {
			t.Errorf("without a home: got %v, want a reply from b and errors for the others", got)
		}
	})
}
