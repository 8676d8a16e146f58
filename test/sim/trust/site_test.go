//go:build integration

package trust

import (
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

func TestRevocationReachesANeighbourWithoutTheUplink(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		server := w.createCluster("s1")[0]
		invitation := w.invite("dev-*", server)
		router := w.net.AddSite(netip.MustParseAddr("203.0.113.1"), simnet.NATDrops)
		var site []*machine
		for i, name := range []string{"dev-a", "dev-b"} {
			m := w.invited(invitation)
			m.host = router.AddHost(netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 168, 1, byte(10 + i)}), 24))
			m.cfg.Name, m.cfg.Cluster.Leaf = name, cluster.LeafAlways
			site = append(site, m.on())
		}
		w.sendInRing(site...)

		// The uplink fails after only one leaf has received the change.
		router.SetUplink(simnet.Fault{Cut: true})
		must(t, w.editor.Revoke("stolen"))
		signed, err := w.editor.Sign()
		must(t, err)
		change, err := charter.ParseBundle(signed)
		must(t, err)
		_, err = friend.Of(site[0].Cluster.Identity()).Charter.Merge(change)
		must(t, err)

		w.within(2*time.Minute, "the neighbour has the revocation", func() bool {
			return site[1].status().Charter == w.editor.State().Digest().Short()
		})
	})
}
