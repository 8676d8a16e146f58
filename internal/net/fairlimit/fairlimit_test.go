package fairlimit

import (
	"net"
	"net/netip"
	"testing"
)

func owner(ip string) netip.Prefix { return Owner(&net.TCPAddr{IP: net.ParseIP(ip)}) }

func TestOneOwnerCannotTakeAllSlots(t *testing.T) {
	p := New(64)
	take := func(who netip.Prefix) (n int) {
		for ; p.Fits(who, 1); n++ {
			p.Take(who, 1)
		}
		return n
	}
	crowd := owner("192.0.2.1")
	if n := take(crowd); n != 32 {
		t.Errorf("the first owner got %d, want 32", n)
	}
	for i := range 8 {
		if n := take(owner(net.IPv4(192, 0, 2, byte(2+i)).String())); n != 4 {
			t.Errorf("owner %d got %d, want 4", i, n)
		}
	}
	if !p.Full() || take(owner("2001:db8::1")) != 0 {
		t.Errorf("got %d taken, want it full", p.Taken())
	}
	p.Release(crowd, 32)
	if p.Taken() != 32 || p.Owners() != 8 || p.Full() {
		t.Errorf("got %d taken by %d owners, want 32 by 8", p.Taken(), p.Owners())
	}
}

func TestLargeClaimFitsWhileEnoughIsFree(t *testing.T) {
	p := New(100)
	a, b := owner("192.0.2.1"), owner("192.0.2.2")
	p.Take(a, 60)
	if p.Fits(a, 1) || !p.Fits(b, 40) || p.Fits(b, 41) {
		t.Error("after one owner took 60, want only another owner to fit, with at most 40")
	}
}

func TestOwner(t *testing.T) {
	for _, c := range []struct {
		a, b string
		same bool
	}{
		{"192.0.2.1", "192.0.2.1", true},
		{"192.0.2.1", "192.0.2.2", false},
		{"192.0.2.1", "::ffff:192.0.2.1", true},
		{"2001:db8::1", "2001:db8::2", true},
		{"2001:db8::1", "2001:db8:0:1::1", false},
	} {
		if got := owner(c.a) == owner(c.b); got != c.same {
			t.Errorf("%s and %s: got same=%v, want %v", c.a, c.b, got, c.same)
		}
	}
	if Owner(nil) != Owner(&net.UnixAddr{}) || Owner(&net.UDPAddr{IP: net.IPv4(192, 0, 2, 1)}) != owner("192.0.2.1") {
		t.Error("Owner is wrong for a nil, Unix or UDP address")
	}
}
