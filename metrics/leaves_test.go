package metrics

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/unicast"
)

func TestLargeFleetHasNoSeriesForEachLeaf(t *testing.T) {
	for _, test := range []struct{ healthy, troubled, want int }{
		{healthy: maxLeafPeers - 2, troubled: 2, want: maxLeafPeers},
		{healthy: 10_000, troubled: 2, want: 2},
		{healthy: 5, troubled: 10_000, want: maxLeafPeers},
	} {
		peers := []unicast.PeerStats{{Node: "server", Connections: 1}}
		for i := range test.healthy + test.troubled {
			p := unicast.PeerStats{Node: fmt.Sprint("leaf", i), Connections: 1}
			if i >= test.healthy {
				p.Unresponsive = time.Now()
			}
			peers = append(peers, p)
		}
		kept := limitLeaves(peers, func(name string) bool { return strings.HasPrefix(name, "leaf") })
		if len(kept) != 1+test.want || kept[0].Node != "server" || kept[len(kept)-1].Unresponsive.IsZero() {
			t.Errorf("%+v: got %d peers, from %+v to %+v; want the server, then the wanted number of leaves with an unresponsive one last", test, len(kept), kept[0], kept[len(kept)-1])
		}
	}
}
