package discover

import (
	"net"
	"net/netip"
	"testing"
)

// If the socket were bound to the wildcard address, it would steal unicast packets from the system's mDNS responder.
func TestResponderIsBoundToTheGroup(t *testing.T) {
	r, err := Listen("shop", 1, netip.MustParseAddrPort("127.0.0.1:7946"))
	if err != nil {
		t.Fatal(err)
	}
	defer r.conn.Close()
	if bound := r.conn.LocalAddr().(*net.UDPAddr); !bound.IP.IsMulticast() {
		t.Errorf("it is bound to %v, want a multicast address", bound)
	}
}
