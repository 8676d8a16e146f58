package seeds

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestParseHostPort(t *testing.T) {
	for _, c := range []struct {
		in, host string
		port     int
		fault    string // part of the error
	}{
		{"10.0.0.1:7946", "10.0.0.1", 7946, ""},
		{"10.0.0.1", "10.0.0.1", -1, ""},
		{":7946", "", 7946, ""},
		{"", "", -1, ""},
		{"node-1.example_x.org:0", "node-1.example_x.org", 0, ""},
		{"localhost", "localhost", -1, ""},
		{"::1", "::1", -1, ""},
		{"[::1]", "::1", -1, ""},
		{"[fd00::2]:7946", "fd00::2", 7946, ""},
		{"::", "::", -1, ""},
		{"[::]:7946", "::", 7946, ""},
		{"0.0.0.0:7946", "0.0.0.0", 7946, ""},
		{"::1:7946", "::1:7946", -1, ""}, // a valid IPv6 address, even if a port was meant
		{"10.0.0.1:70000", "", 0, "port number"},
		{"10.0.0.1:http", "", 0, "port number"},
		{"10.0.0.1:", "", 0, "port number"},
		{"10.0.0.1:+1", "", 0, "port number"},
		{"tcp://10.0.0.1:7946", "", 0, "scheme"},
		{"[::1", "", 0, "closing bracket"},
		{"[::1]7946", "", 0, "after the bracket"},
		{"[10.0.0.1]:7946", "", 0, "IPv6"},
		{"[node]:7946", "", 0, "IPv6"},
		{"fe80::1%eth0", "", 0, "zone"},
		{"[fe80::1%eth0]:7946", "", 0, "zone"},
		{"a:b:c", "", 0, "IPv6"},
		{"10.0.0.300", "", 0, "neither"},
		{"10.0.0", "", 0, "neither"},
		{"no de", "", 0, "list"},
		{"node\n", "", 0, "whitespace"},
		{"node/x", "", 0, "slash"},
		{strings.Repeat("a", 254), "", 0, "253"},
	} {
		got, err := ParseHostPort(c.in, -1)
		if c.fault != "" {
			if err == nil || !strings.Contains(err.Error(), c.fault) {
				t.Errorf("%q: error %v, want one about %q", c.in, err, c.fault)
			}
			continue
		}
		if err != nil || got.Host != c.host || got.Port != c.port {
			t.Errorf("%q: got %+v, %v; want host %q and port %d", c.in, got, err, c.host, c.port)
		}
	}
}

func FuzzParseHostPort(f *testing.F) {
	for _, s := range []string{"10.0.0.1:7946", "[::1]:7946", "::1", "host", ":0", "[::", "a:b:c", "fe80::1%eth0"} {
		fuzzing.Add(f, s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		fuzzing.Allocs(t, len(s), func() { _, _ = ParseHostPort(s, -1) })
		h, err := ParseHostPort(s, -1)
		if err != nil {
			return
		}
		if h.Port < -1 || h.Port > 65535 || h.ip.Zone() != "" {
			t.Errorf("%q parsed to the invalid %+v", s, h)
		}
		if h.ip.IsValid() && h.Port >= 0 { // checks the round trip
			again, err := ParseHostPort(netip.AddrPortFrom(h.ip, uint16(h.Port)).String(), -1)
			if err != nil || again.ip != h.ip || again.Port != h.Port {
				t.Errorf("%q parsed to %+v, but the round trip gave %+v, %v", s, h, again, err)
			}
		}
	})
}

func TestFirstAddress(t *testing.T) {
	addrs := func(texts ...string) (out []netip.Addr) {
		for _, s := range texts {
			out = append(out, netip.MustParseAddr(s))
		}
		return out
	}
	for _, c := range []struct {
		in   []netip.Addr
		want string
	}{
		{addrs("127.0.0.1", "::1", "fe80::1", "169.254.1.1"), "invalid IP"},
		{addrs("127.0.0.1", "2001:db8::1"), "2001:db8::1"},
		{addrs("2001:db8::1", "8.8.8.8"), "8.8.8.8"},
		{addrs("2001:db8::1", "8.8.8.8", "fd00::1"), "fd00::1"},
		{addrs("2001:db8::1", "8.8.8.8", "fd00::1", "172.18.0.5", "10.0.0.1"), "172.18.0.5"},
	} {
		if got := firstAddress(c.in).String(); got != c.want {
			t.Errorf("%v: got %s, want %s", c.in, got, c.want)
		}
	}
}

func TestResolve(t *testing.T) {
	lookup := func(_ context.Context, _, host string) ([]netip.Addr, error) {
		switch host {
		case "many":
			return []netip.Addr{netip.MustParseAddr("fd00::1"), netip.MustParseAddr("10.0.0.2"),
				netip.MustParseAddr("::ffff:10.0.0.2"), netip.MustParseAddr("10.0.0.1")}, nil
		case "none":
			return nil, nil
		}
		return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	resolve := func(s string) ([]netip.Addr, error) {
		h, err := ParseHostPort(s, -1)
		if err != nil {
			t.Fatal(err)
		}
		return h.Resolve(context.Background(), lookup)
	}
	want := []netip.Addr{netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1")}
	if got, err := resolve("many"); err != nil || !slices.Equal(got, want) {
		t.Errorf("many: got %v, %v; want %v", got, err, want)
	}
	if _, err := resolve("none"); err == nil {
		t.Error("a host without addresses resolved without an error")
	}
	var dns *net.DNSError
	if _, err := resolve("unknown"); !errors.As(err, &dns) {
		t.Errorf("unknown: got %v, want a DNSError", err)
	}
	if got, err := resolve("[::ffff:10.0.0.9]:1"); err != nil || got[0].String() != "10.0.0.9" {
		t.Errorf("mapped: got %v, %v; want 10.0.0.9", got, err)
	}
}
