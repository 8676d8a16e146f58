package cluster

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/peercache"
)

func TestStoredLeavesDoNotCountAgainstTheMemberLimit(t *testing.T) {
	s := &settings{Name: "s1", DataDir: t.TempDir(), MaxMembers: 4}
	addr := netip.MustParseAddrPort("192.0.2.1:7946")
	peers := []peercache.Peer{{Name: "s2", Addrs: []netip.AddrPort{addr}, Status: peercache.StatusAlive}}
	for i := range 10 {
		peers = append(peers, peercache.Peer{Name: fmt.Sprint("dev-", i), Status: peercache.StatusAlive})
	}
	memory := peercache.Load("s1", "shop", s.DataDir)
	_, saveErr := memory.SaveRoster(s.DataDir, addr, peers)
	must(t, saveErr)
	if loaded := loadAbsent(memory, s).peers; len(loaded) != len(peers) {
		t.Errorf("the node remembers %d of %d peers: %v", len(loaded), len(peers), loaded)
	}
}
