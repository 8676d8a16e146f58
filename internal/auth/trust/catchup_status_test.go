package trust

import (
	"crypto/x509"
	"net/netip"
	"slices"
	"testing"
	"time"
)

func TestCatchUpEndsOnceEnoughPeersRespond(t *testing.T) {
	at := func(ms int64) time.Time { return time.UnixMilli(1e6 + ms) }
	addr := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), port) }
	cert := func(name string) *x509.Certificate { return &x509.Certificate{Raw: []byte(name)} }
	answered := func(port uint16, name string, ms int64) attempt {
		return attempt{addr: addr(port), started: at(ms), finished: at(ms + 1), outcome: outcome{peer: cert(name)}}
	}
	silent := attempt{addr: addr(9), started: at(0)}
	failed, far, slow := silent, silent, silent
	failed.finished, far.trip, slow.connected = at(1), time.Second, cert("slow")

	for name, c := range map[string]struct {
		now      int64
		attempts []attempt
		listed   bool // the node at port 9 is a listed member
		ends     bool
		asks     bool // the node at port 9 must be queried
	}{
		"one answer starts no clock":       {now: 1900, attempts: []attempt{silent, answered(1, "a", 0)}},
		"nor does one node at two ports":   {now: 1900, attempts: []attempt{silent, answered(1, "a", 0), answered(2, "a", 0)}},
		"nor one beside a revoked one":     {now: 1900, attempts: []attempt{silent, answered(1, "a", 0), answered(2, "", 0)}},
		"two answers do":                   {now: 600, attempts: []attempt{silent, answered(1, "a", 0), answered(2, "b", 0)}, ends: true},
		"a silent node is given up":        {now: 2000, attempts: []attempt{silent, answered(1, "a", 0)}, ends: true},
		"a far one is not":                 {now: 3000, attempts: []attempt{far, answered(1, "a", 0)}},
		"nor a slow one":                   {now: 30000, attempts: []attempt{slow, answered(1, "a", 0)}},
		"the first node of a cluster":      {now: 1, attempts: []attempt{failed}, ends: true},
		"a laptop without a network":       {now: 9000, attempts: []attempt{failed}, listed: true, asks: true},
		"its network has come in between":  {now: 101, attempts: []attempt{failed, answered(1, "a", 100)}, asks: true},
		"a member that the seed has named": {now: 1, attempts: []attempt{answered(1, "a", 0)}, listed: true, asks: true},
	} {
		in := catchUpStatus{now: at(c.now), timeout: 2 * time.Second, grace: time.Second / 2, attempts: c.attempts}
		in.nameOf = func(cert *x509.Certificate) string {
			if cert == nil {
				return ""
			}
			return string(cert.Raw)
		}
		if c.listed {
			in.listed = []Contact{{Addr: addr(9)}}
		}
		in.count()
		asks := slices.Contains(in.toAsk(), addr(9))
		if ends := in.isEnough() && !asks; ends != c.ends || asks != c.asks {
			t.Errorf("%s: got ends=%v and asks=%v, want %v and %v", name, ends, asks, c.ends, c.asks)
		}
	}
}
