package roster

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestAddrs(t *testing.T) {
	for _, c := range []struct{ addr, also, want, fromOutside string }{
		{"10.0.0.1:1", "", "[10.0.0.1:1]", "10.0.0.1:1"},
		{"10.0.0.1:1", "2001:db8::1 192.0.2.1", "[10.0.0.1:1 192.0.2.1:1 [2001:db8::1]:1]", "192.0.2.1:1"},
		{"192.0.2.1:1", "100.64.0.1 192.0.2.1", "[100.64.0.1:1 192.0.2.1:1]", "192.0.2.1:1"},
		{"127.0.0.1:1", "127.0.0.2 ::1 169.254.1.1 fe80::1 0.0.0.0 224.0.0.1 255.255.255.255", "[127.0.0.1:1]", "127.0.0.1:1"},
	} {
		var md wirefmt.Metadata
		for text := range strings.FieldsSeq(c.also) {
			md.Also = append(md.Also, netip.MustParseAddr(text))
		}
		r := New(netip.MustParseAddrPort(c.addr), nil, md, nil)
		if got := fmt.Sprint(r.Addrs()); got != c.want {
			t.Errorf("%s and %s: got %s, want %s", c.addr, c.also, got, c.want)
		}
		if got := r.AddrFor(netip.MustParseAddr("203.0.113.1")).String(); got != c.fromOutside {
			t.Errorf("%s and %s from outside: %s, want %s", c.addr, c.also, got, c.fromOutside)
		}
		if got := r.AddrFor(netip.MustParseAddr("10.9.9.9")); got != r.Addr {
			t.Errorf("%s and %s from a private address: %s, want %s", c.addr, c.also, got, r.Addr)
		}
	}
}
