package proxy

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestExcludedDestinationsAreDialedDirectly(t *testing.T) {
	const byName = "known.example:443" // resolves to target
	for _, c := range []struct {
		noProxy, address string
		direct           bool
	}{
		{"", target, false},
		{"*", target, true},
		{"198.51.100.1", target, true},
		{"198.51.100.2", target, false},
		{"localhost, 198.51.100.0/24", target, true},
		{"198.51.100.0/24", byName, true},
		{"198.51.101.0/24", target, false},
		{"198.51.100.1:443", target, true},
		{"198.51.100.1:7946", target, false},
		{"2001:db8::/32", "[2001:db8::1]:443", true},
		{"[2001:db8::1]:443", "[2001:db8::1]:443", true},
		{"KNOWN.example", byName, true},
		{"example", byName, true},
		{".example", byName, true},
		{"*.example:443", byName, true},
		{".known.example", byName, false},
		{"own.example", byName, false},
		{"known.example:80", byName, false},
		{",.,:443,/", byName, false},
	} {
		withProxy(t, always(established), func(t *testing.T, f *fixture) {
			f.noProxy = parseExclusions(c.noProxy)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			conn, err := f.Network().DialContext(ctx, c.address)
			if err == nil {
				conn.Close()
			}
			if direct := f.requests.Load() == 0; direct != c.direct {
				t.Errorf("NO_PROXY=%s, dial %s: direct is %v, want %v", c.noProxy, c.address, direct, c.direct)
			}
		})
	}
}

func TestExcludedNameIsNotResolvedByTheProxy(t *testing.T) {
	withProxy(t, always(established), func(t *testing.T, f *fixture) {
		f.noProxy = parseExclusions(".example")
		_, err := f.Network().DialContext(t.Context(), "unknown.example:443")
		if err == nil || !strings.Contains(err.Error(), "NO_PROXY") || f.requests.Load() > 0 {
			t.Errorf("got %v after %d requests to the proxy, want a NO_PROXY error and none", err, f.requests.Load())
		}
	})
}

func TestUpperCaseVariableWins(t *testing.T) {
	t.Setenv("no_proxy", "lower.example")
	for upper, want := range map[string]string{"": "lower.example", "upper.example": "upper.example"} {
		t.Setenv("NO_PROXY", upper)
		if got := ExclusionsFromEnvironment(); len(got) != 1 || got[0] != want {
			t.Errorf("with NO_PROXY=%s the exclusions are %q, want %s", upper, got, want)
		}
	}
}

func FuzzExclusions(f *testing.F) {
	fuzzing.Add(f, []byte("10.0.0.0/8, *.example:443,[::1]:80,host"))
	f.Fuzz(func(t *testing.T, list []byte) {
		if !parseExclusions(string(list)+",*").match("known.example", netip.MustParseAddr("192.0.2.1"), 443) {
			t.Errorf("an entry of %q hides the star that follows it", list)
		}
	})
}
