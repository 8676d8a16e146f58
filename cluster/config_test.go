package cluster

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/self"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
)

func TestBadConfig(t *testing.T) {
	tags := make(map[string]string)
	for i := range 10 {
		tags[fmt.Sprintf("tag%d", i)] = strings.Repeat("x", 100)
	}
	for _, c := range []struct {
		field string
		cfg   Config
		text  string
	}{
		{"Name", Config{}, "empty"},
		{"Name", Config{Name: "a~b"}, "~"},
		{"Name", Config{Name: strings.Repeat("a", 64)}, "64 bytes"},
		{"Profile", Config{Name: "a", Profile: "moon"}, "moon"},
		{"Key", Config{Name: "a", Key: make([]byte, 15)}, "15 bytes"},
		{"MaxMembers", Config{Name: "a", MaxMembers: -1}, "-1"},
		{"Bind", Config{Name: "a", Bind: "tcp://x"}, "scheme"},
		{"Bind", Config{Name: "a", Bind: "host.invalid:1"}, "host"},
		{"Bind", Config{Name: "a", Bind: "224.0.0.1:0"}, "multicast or broadcast"},
		{"Advertise", Config{Name: "a", Bind: "127.0.0.1:0", Advertise: "0.0.0.0"}, "wildcard"},
		{"Advertise", Config{Name: "a", Bind: "127.0.0.1:0", Advertise: ":1"}, "no host"},
		{"Advertise", Config{Name: "a", Bind: "127.0.0.1:0", Advertise: "10.0.0.1:0"}, "port 0"},
		{"Advertise", Config{Name: "a", Bind: "127.0.0.1:0", Advertise: "host.invalid"}, "host"},
		{"RetryJoin", Config{Name: "a", RetryJoin: []string{"x:y"}}, "x:y"},
		{"Tags", Config{Name: "a", Tags: tags}, "512"},
		{"Tags", Config{Name: "a", Tags: map[string]string{"a b": ""}}, "tag key"},
	} {
		t.Run(c.field+"/"+c.text, func(t *testing.T) {
			t.Parallel()
			c.cfg.Logger = testLog(t)
			c.cfg.hooks.lookup = lookupNothing
			n, err := Start(c.cfg)
			if err == nil {
				_ = n.Close()
			}
			var fault *ConfigError
			if !errors.As(err, &fault) || fault.Field != c.field || !strings.Contains(err.Error(), c.text) {
				t.Errorf("got error %v, want a ConfigError for %s containing %q", err, c.field, c.text)
			}
		})
	}
	var limit *codec.LimitError
	if _, err := Start(Config{Name: "a", Tags: tags}); !errors.As(err, &limit) || limit.Limit != wirefmt.MaxMetadata {
		t.Errorf("oversized tags: got %v, want a LimitError for MaxMetadata", err)
	}
}

// This test is not parallel, because another test's child process would keep a closed port open until it calls exec.
func TestPortInUse(t *testing.T) {
	first := start(t, "node1")
	_, err := tryStart(t, "node2", withBind(first.Addr()))
	if !errors.Is(err, syscall.EADDRINUSE) || !strings.Contains(err.Error(), first.Addr()) || !strings.Contains(err.Error(), "another port") {
		t.Errorf("got error %v, want EADDRINUSE with the address and a hint", err)
	}
	// Start also fails if only the UDP port is in use, and it leaves no socket open.
	addr := freeport.Addr(t)
	udp, err := net.ListenPacket("udp", addr)
	if err != nil {
		t.Fatal(err)
	}
	if _, err = tryStart(t, "node2", withBind(addr)); !errors.Is(err, syscall.EADDRINUSE) || !strings.Contains(err.Error(), "UDP port") {
		t.Errorf("got error %v, want EADDRINUSE for the UDP port", err)
	}
	_ = udp.Close()
	start(t, "node2", withBind(addr))
	if _, err = tryStart(t, "node3", insecure, withBind("192.0.2.77:0")); !errors.Is(err, syscall.EADDRNOTAVAIL) || !strings.Contains(err.Error(), "not an address of this machine") {
		t.Errorf("got error %v, want EADDRNOTAVAIL with an explanation", err)
	}
}

func TestBindAndAdvertise(t *testing.T) {
	for _, c := range []struct {
		name            string
		bind, advertise string
		bindHost        string
		host            string // the advertised host
		port            uint16 // the advertised port; 0 means the bound port
	}{
		{"loopback", "127.0.0.1:0", "", "127.0.0.1", "127.0.0.1", 0},
		{"localhost", "localhost:0", "", "127.0.0.1", "127.0.0.1", 0},
		{"explicit", "127.0.0.1:0", "10.1.2.3", "127.0.0.1", "10.1.2.3", 0},
		{"explicit port", "127.0.0.1:0", "10.1.2.3:999", "127.0.0.1", "10.1.2.3", 999},
		{"host name", "0.0.0.0:0", "localhost:999", "0.0.0.0", "127.0.0.1", 999},
		{"IPv6", "127.0.0.1:0", "fd00::9", "127.0.0.1", "fd00::9", 0},
		{"no host", ":0", "127.0.0.2", "0.0.0.0", "127.0.0.2", 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			n := start(t, "node1", insecure, func(cfg *Config) { cfg.Bind, cfg.Advertise = c.bind, c.advertise })
			addr := netip.MustParseAddrPort(n.Addr())
			port := c.port
			if port == 0 {
				port = n.transport.Bound.Port()
			}
			if n.BindHost() != c.bindHost || addr.Addr().String() != c.host || addr.Port() != port || port == 0 {
				t.Errorf("got bind host %s and address %s, want %s and host %s, port %d", n.BindHost(), addr, c.bindHost, c.host, port)
			}
			if err := n.Advertise("mail", ":1234"); err != nil {
				t.Fatal(err)
			}
			if e, err := n.Lookup("node1", "mail"); err != nil || e.URL != "tcp://"+net.JoinHostPort(c.host, "1234") {
				t.Errorf("got endpoint %v, %v; want port 1234 of %s", e, err, c.host)
			}
		})
	}
}

func TestWildcardBindAdvertisesReachableAddress(t *testing.T) {
	for _, bind := range []string{"0.0.0.0:0", "[::]:0"} {
		t.Run(bind, func(t *testing.T) {
			t.Parallel()
			log := &recorder{}
			a, err := tryStart(t, "node1", insecure, withBind(bind), func(c *Config) { c.Logger = log.logger(-4) })
			if err != nil {
				t.Skipf("cannot listen on %s: %v", bind, err)
			}
			addr := netip.MustParseAddrPort(a.Addr())
			if seeds.CheckHost(addr.Addr()) != nil || addr.Port() == 0 {
				t.Fatalf("advertises %s, want a usable host and port", addr)
			}
			if addr.Addr().IsLoopback() {
				if !log.has("WARN", "other hosts cannot reach this node") {
					t.Error("no warning about the loopback address was logged")
				}
				t.Skip("this machine has no address but loopback")
			}
			b := start(t, "node2", insecure, withBind(bind))
			join(t, b, a)
			converge(t, a, b)
			if err := a.Advertise("mail", ":1234"); err != nil {
				t.Fatal(err)
			}
			if err := b.WaitForNode(testContext(t), "node1", "mail"); err != nil {
				t.Fatal(err)
			}
			if e, _ := b.Lookup("node1", "mail"); e.URL != "tcp://"+netip.AddrPortFrom(addr.Addr(), 1234).String() {
				t.Errorf("got endpoint %v, want port 1234 of %v", e, addr.Addr())
			}
		})
	}
}

func TestIPv6(t *testing.T) {
	a, err := tryStart(t, "node1", withBind("[::1]:0"))
	if err != nil {
		t.Skipf("no IPv6 loopback: %v", err)
	}
	b := start(t, "node2", withBind("::1"), func(c *Config) { c.Bind = "[::1]:0" })
	join(t, b, a)
	converge(t, a, b)
	if !strings.HasPrefix(a.Addr(), "[::1]:") || a.BindHost() != "::1" {
		t.Errorf("got address %s and bind host %s, want ::1 in both", a.Addr(), a.BindHost())
	}
}

func TestEpochFile(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "made", "for", "it")
	path := filepath.Join(dir, "epoch")
	log := &recorder{}
	next := func(now uint64) uint64 {
		t.Helper()
		epoch, err := self.NextEpoch(dir, now, log.logger(0))
		if err != nil {
			t.Fatal(err)
		}
		return epoch
	}
	for i, c := range []struct{ now, want uint64 }{
		{1000, 1000},
		{2000, 2000},
		{2000, 2001}, // restart within the same millisecond
		{500, 2002},  // the clock went backwards
		{3000, 3000},
	} {
		if got := next(c.now); got != c.want {
			t.Errorf("%d: epoch is %d, want %d", i, got, c.want)
		}
	}
	for _, damage := range []string{"", "3000", "parley-epoch 1\n3000", "parley-epoch 1\nx\n", "parley-epoch 2\n1\n", "parley-epoch 1\n18446744073709551615\n", "\x00\x00\x00\x00"} {
		if err := os.WriteFile(path, []byte(damage), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := next(4000); got != 4000 {
			t.Errorf("%q: got epoch %d, want 4000", damage, got)
		}
		if got := next(1); got != 4001 {
			t.Errorf("%q: got epoch %d from the rewritten file, want 4001", damage, got)
		}
	}
	if !log.has("WARN", "damaged epoch file aside", path) {
		t.Error("no warning about the damaged file was logged")
	}
	aside, _ := filepath.Glob(path + ".damaged-*")
	temporary, _ := filepath.Glob(filepath.Join(dir, ".*"))
	if len(aside) == 0 || len(temporary) != 0 {
		t.Errorf("got set-aside files %v and temporary files %v, want some and none", aside, temporary)
	}

	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(path, 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := tryStart(t, "node1", withConfig(func(c *Config) { c.DataDir = dir })); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("the epoch file is a directory: got %v, want an error with its path", err)
	}
}

func TestEpochGrowsAcrossRestartWhenClockGoesBack(t *testing.T) {
	dir := t.TempDir()
	data := withConfig(func(c *Config) { c.DataDir = dir })
	a := start(t, "node1", withEpoch(5000), data)
	_ = a.Close()
	b := start(t, "node1", withEpoch(100), data)
	if a.Epoch() != 5000 || b.Epoch() != 5001 {
		t.Errorf("got epochs %d and %d, want 5000 and 5001", a.Epoch(), b.Epoch())
	}
}
