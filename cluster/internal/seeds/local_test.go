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
		t.Errorf("the simulated host has %v: %v; it has %v: %v", own, IsLocal(host, own), own.Next(), IsLocal(host, own.Next()))
	}
	for _, ip := range localAddrs() {
		if !IsLocal(nil, ip) || IsLocal(host, ip) {
			t.Errorf("the system has %v: %v; the simulated host has it: %v", ip, IsLocal(nil, ip), IsLocal(host, ip))
		}
	}
}
