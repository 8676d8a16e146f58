package seeds

import (
	"net/netip"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

func TestSimulatedHostDoesNotHaveTheAddressesOfTheSystem(t *testing.T) {
	own := netip.MustParseAddr("198.51.100.77")
	host := simnet.New(1).Start(own)
	if !IsLocal(host, own) || IsLocal(host, own.Next()) {
		t.Errorf("simulated host: IsLocal(%v) = %v and IsLocal(%v) = %v, want true and false", own, IsLocal(host, own), own.Next(), IsLocal(host, own.Next()))
	}
	for _, ip := range localAddrs() {
		if !IsLocal(nil, ip) || IsLocal(host, ip) {
			t.Errorf("IsLocal(%v) = %v on the system and %v on the simulated host, want true and false", ip, IsLocal(nil, ip), IsLocal(host, ip))
		}
	}
}
