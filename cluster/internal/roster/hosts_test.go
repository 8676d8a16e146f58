package roster

import (
	"net/netip"
	"testing"
)

func TestRehostChangesOnlyTheHost(t *testing.T) {
	from, to := netip.MustParseAddr("10.0.0.5"), netip.MustParseAddr("2001:db8::1")
	for before, after := range map[string]string{
		"tcp://10.0.0.5:1":          "tcp://[2001:db8::1]:1",
		"http://10.0.0.5/10.0.0.5":  "http://[2001:db8::1]/10.0.0.5",
		"10.0.0.5:80":               "[2001:db8::1]:80",
		"http://10.0.0.55/10.0.0.5": "http://10.0.0.55/10.0.0.5",
		"http://example.com":        "http://example.com",
		":80":                       ":80",
	} {
		if got := Rehost(before, from, to); got != after {
			t.Errorf("Rehost(%s) = %s, want %s", before, got, after)
		}
		if got := Rehost(after, to, from); got != before {
			t.Errorf("Rehost(%s) = %s, want %s", after, got, before)
		}
	}
}
