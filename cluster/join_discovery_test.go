package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/await"
)

// Four nodes start concurrently, and for 30 s a DNS cache shows each node only its own pair.
func TestClustersMergeOnceDNSListsAllNodes(t *testing.T) {
	simulated(t, func(t *testing.T) {
		var ips []netip.Addr
		for i := range byte(4) {
			ips = append(ips, netip.AddrFrom4([4]byte{127, 0, 1, i + 1}))
		}
		var nodes []*Node
		var lookups atomic.Int32
		complete := time.Now().Add(30 * time.Second)
		for i, ip := range ips {
			nodes = append(nodes, start(t, fmt.Sprint("pod", i), onLAN, withBind(ip.String()+":7946"), func(c *Config) {
				c.hooks.lookup = func(context.Context, string, string) ([]netip.Addr, error) {
					if lookups.Add(1); time.Now().Before(complete) {
						return ips[i&2:][:2], nil
					}
					return ips, nil
				}
			}))
		}
		for _, n := range nodes {
			_, err := n.Bootstrap(t.Context(), "pods.test")
			must(t, err)
		}
		for _, want := range []int{2, 4} {
			time.Sleep(29 * time.Second)
			for _, n := range nodes {
				if got := n.Stats().Alive; got != want {
					t.Errorf("%s lists %d members, want %d", n.Name(), got, want)
				}
			}
		}
		if n := lookups.Load(); n > 60 {
			t.Errorf("got %d lookups in a minute, want at most 60", n)
		}
	})
}

func TestSeedCommand(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "a")
		if _, err := a.Join(t.Context(), "exec:list"); !errors.As(err, new(*AddressError)) {
			t.Errorf("Join without Config.SeedCommand: got %v, want an AddressError", err)
		}
		if _, err := tryStart(t, "c", func(c *Config) { c.RetryJoin = []string{"exec:list"} }); !errors.As(err, new(*ConfigError)) {
			t.Errorf("RetryJoin without Config.SeedCommand: got %v, want a ConfigError", err)
		}
		outputs := map[string]string{"list": "\ufeff# nodes\r\ngone.test\t\"" + a.Addr() + "\",\r\n", "json": "{}", "nested": "exec:list"}
		b := start(t, "b", func(c *Config) {
			c.hooks.lookup = lookupNothing
			c.SeedCommand = func(ctx context.Context, command string) ([]byte, error) {
				if await.Sleep(ctx, 7*time.Second); command == "hang" { // longer than a seed's timeout
					<-ctx.Done()
				}
				return []byte(outputs[command]), ctx.Err()
			}
		})
		for command, want := range map[string]string{"list": "<nil>", "empty": "printed no address", "json": "malformed", "nested": "malformed", "hang": "within 10s"} {
			if _, err := b.Join(t.Context(), "exec:"+command); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%s: got %v, want %s", command, err, want)
			}
		}
	})
}

// kubectl prints <none> for each pod without an address.
func TestSeedCommandWithMalformedWords(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a, log := start(t, "a"), &recorder{}
		b := start(t, "b", func(c *Config) {
			c.Logger = log.logger(slog.LevelInfo)
			c.SeedCommand = func(context.Context, string) ([]byte, error) {
				return []byte(strings.Repeat("<none>\n", 500) + a.Addr()), nil
			}
		})
		if _, err := b.Join(t.Context(), "exec:list"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if !log.has("WARN", "skipped malformed addresses") {
			t.Error("no warning about the malformed addresses was logged")
		}
	})
}

func TestCheckSeedSchemes(t *testing.T) {
	for text, valid := range map[string]bool{
		"dns+srv://_gossip._tcp.a.test": true, "mdns://shop": true, `exec:list --tag "a,b"`: true,
		"dns+srv://": false, "dns+srv://a.test:1": false, "mdns://": false, "mdns://a b": false, "exec: ": false, "exec://list": false, "srv://a.test": false,
	} {
		if err := CheckSeed(text); (err == nil) != valid {
			t.Errorf("CheckSeed(%q) = %v, want valid %t", text, err, valid)
		}
	}
	if s, err := seeds.Parse("exec:7000", DefaultPort); err != nil || s.Host != "exec" {
		t.Errorf("Parse(exec:7000) = %+v, %v; want the host exec", s, err)
	}
}

func TestAddressErrorsExplainCommonMistakes(t *testing.T) {
	for addr, want := range map[string]string{
		"tcp://127.0.0.1:1": "scheme", `"127.0.0.1:1"`: "quotes", "127.0.0.1:1,127.0.0.1:2": "list", "30110": "host:30110",
		"127.0.0.0/8": "slash", "127.0.0.1::1": "more than one colon", "--join": "flag", "127.0.0.1:1\r": "whitespace",
	} {
		for _, check := range []func(string) error{CheckBind, CheckAdvertise, CheckSeed} {
			if fault, ok := errors.AsType[*AddressError](check(addr)); !ok || !strings.Contains(fault.Reason, want) {
				t.Errorf("%q: got %v, want a reason containing %q", addr, fault, want)
			}
		}
	}
	must(t, errors.Join(CheckBind(""), CheckBind(":0"), CheckAdvertise(""), CheckSeed("seed.test")))
	if err := CheckBind("lo:7946"); runtime.GOOS == "linux" && !strings.Contains(fmt.Sprint(err), "network interface") {
		t.Errorf("interface name: got %v, want an error about a network interface", err)
	}
}

func TestParseSeeds(t *testing.T) {
	var c Config
	parsed, err := c.parseSeeds([]string{"a", "10.0.0.1:1", "::1", "a"})
	if err != nil || len(parsed) != 3 || parsed[0].Port != DefaultPort || parsed[1].Port != 1 || parsed[2].Port != DefaultPort {
		t.Errorf("got %+v, %v; want 3 seeds, with the default port where none is given", parsed, err)
	}
	for _, bad := range []string{"", ":1", "a:0", "0.0.0.0:1", "[::]:1", "224.0.0.1", "255.255.255.255:1", "a b", "http://a"} {
		var fault *AddressError
		if _, err := c.parseSeeds([]string{"good", bad}); !errors.As(err, &fault) || fault.Addr != bad {
			t.Errorf("%q: got %v, want an AddressError for that address", bad, err)
		}
	}
	if _, err := c.parseSeeds(slices.Repeat([]string{"a"}, 65)); err == nil {
		t.Error("65 seeds were accepted")
	}
}

func TestListedHostGetsTheDefaultPort(t *testing.T) {
	simulated(t, func(t *testing.T) {
		start(t, "a", withBind("127.0.0.1:7946"))
		b := start(t, "b", func(c *Config) {
			c.SeedCommand = func(context.Context, string) ([]byte, error) { return []byte("127.0.0.1"), nil }
		})
		if joined, err := b.Join(t.Context(), "exec:list"); joined != 1 {
			t.Error(err)
		}
	})
}

func TestAddressErrorNamesTheAddress(t *testing.T) {
	const bad = "10.0.0.1:http"
	for i, err := range []error{CheckSeed(bad), CheckBind(bad), CheckAdvertise(bad),
		Config{Name: "a", Bind: bad}.Check(), Config{Name: "a", Advertise: bad}.Check(), Config{Name: "a", RetryJoin: []string{bad}}.Check()} {
		if fault, ok := errors.AsType[*AddressError](err); !ok || fault.Addr != bad || !strings.Contains(err.Error(), `address "`+bad+`" has no port number`) {
			t.Errorf("case %d: got %v, want an AddressError with the address and the missing port number", i, err)
		}
	}
}
