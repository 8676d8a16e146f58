package underlay

import (
	"net/netip"
	"testing"
)

func TestSourceIsTheBoundAddressIfThatCanConnect(t *testing.T) {
	for _, c := range []struct {
		bound, to string
		want      bool
	}{
		{"10.0.0.11", "10.0.0.12", true},
		{"10.0.0.11", "::ffff:10.0.0.12", true},
		{"fd00::11", "fd00::12", true},
		{"127.0.0.2", "127.0.0.1", true},
		{"0.0.0.0", "10.0.0.12", false},
		{"::", "fd00::12", false},
		{"10.0.0.11", "fd00::12", false},
		{"10.0.0.11", "127.0.0.1", false},
		{"127.0.0.1", "10.0.0.12", false}, // a leaf may listen only on loopback
		{"10.0.0.11", "a host name", false},
	} {
		b := Binding{Addr: netip.MustParseAddr(c.bound)}
		to, _ := netip.ParseAddr(c.to)
		if got := b.Source(to); got.IsValid() != c.want || c.want && got != b.Addr {
			t.Errorf("bound to %s, the source for %s is %v", c.bound, c.to, got)
		}
	}
}
