//go:build integration

package paths

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/test/tools/internet"
)

// narrow is a network with an MTU black hole: it drops large segments, except those sent to one host.
type narrow struct {
	*simnet.Process
	except netip.Addr
}

func (n narrow) DialFrom(ctx context.Context, local, to netip.AddrPort) (net.Conn, error) {
	conn, err := n.Process.DialFrom(ctx, local, to)
	if err != nil || to.Addr() == n.except {
		return conn, err
	}
	return &narrowConn{Conn: conn}, nil
}

func (n narrow) DialContext(ctx context.Context, to string) (net.Conn, error) {
	return n.DialFrom(ctx, netip.AddrPort{}, netip.MustParseAddrPort(to))
}

type narrowConn struct {
	net.Conn
	stuck atomic.Bool
}

func (c *narrowConn) Write(b []byte) (int, error) {
	if len(b) <= 1200 && !c.stuck.Load() {
		return c.Conn.Write(b)
	}
	c.stuck.Store(true)
	return len(b), nil
}

func TestHomeRelaysAroundAnMTUBlackHole(t *testing.T) {
	for name, machine := range map[string]func(*world) internet.Machine{
		"punched":   func(w *world) internet.Machine { return internet.At(w.Site(simnet.NATDrops), "192.168.2.10/24") },
		"call-back": func(w *world) internet.Machine { return w.Server() },
	} {
		t.Run(name, func(t *testing.T) {
			internet.Simulate(t, func(_ *testing.T, w *world) {
				server := w.Start("server", w.Server())
				caller := w.Start("caller", machine(w))
				m := internet.At(w.Site(simnet.NATDrops), "192.168.1.10/24")
				m.Distort = func(p *simnet.Process) underlay.Network { return narrow{p, server.Public} }
				leaf := w.Start("leaf", m)
				w.Settle()
				for range 3 {
					w.Must(caller.Reaches(leaf))
					transfer(w, caller, leaf, 1)
					time.Sleep(7 * time.Second)
				}
			})
		})
	}
}

// cut drops all packets between two nodes.
func cut(w *world, a, b *node) (end func()) {
	return w.Net.Add(simnet.Fault{Cut: true, HitsHosts: func(from, to *simnet.Host) bool {
		return from == a.Host && to == b.Host || from == b.Host && to == a.Host
	}})
}

func TestHolePunchingIsNotDelayedWithoutARelay(t *testing.T) {
	for name, c := range map[string]struct{ home, leaf internet.Option }{
		"relay off at the home": {relayOff, asUsual},
		"relay off at the leaf": {asUsual, relayOff},
	} {
		t.Run(name, func(t *testing.T) {
			internet.Simulate(t, func(t *testing.T, w *world) {
				w.Start("server", w.Server(), c.home)
				a, b := laptops(w, simnet.NATDrops, simnet.NATDrops, c.leaf)
				heal := cut(w, a, b)
				for range 8 {
					if a.Reaches(b) == nil {
						t.Fatal("the home relayed the connection although relaying is off")
					}
				}
				heal()
				w.Must(a.Reaches(b))
			})
		})
	}
}

func TestDialedNeighborLearnsTheReverseRoute(t *testing.T) {
	internet.Simulate(t, func(_ *testing.T, w *world) {
		w.Start("server", w.Server())
		a, b := neighbors(w, "192.168.2.11/24")
		w.Must(a.Reaches(b))
		a.Site.SetUplink(simnet.Fault{Cut: true})
		time.Sleep(30 * time.Second)
		w.Must(b.Reaches(a))
	})
}

func TestHolePunchingWorksWhenOnlyOneLeafHasIPv6(t *testing.T) {
	for name, caller := range map[string]int{"it is called": 0, "it calls": 1} {
		t.Run(name, func(t *testing.T) {
			internet.Simulate(t, func(_ *testing.T, w *world) {
				w.Start("server", w.Server("2001:db8::1/128"))
				w.Start("one", internet.At(w.Site(simnet.NATDrops), "192.168.2.10/24"))
				w.Seeds = []string{"[2001:db8::1]:7946"}
				w.Start("both", internet.At(w.Site(simnet.NATDrops), "192.168.1.10/24", "2001:db8:1::5/64"))
				w.Settle()
				leaves := w.Nodes[1:]
				from, to := leaves[caller], leaves[1-caller]
				w.Must(from.Reaches(to))
				w.Within(20*time.Second, "a direct connection", func() bool { return from.WayTo(to).Kind == underlay.RoutePunched })
			})
		})
	}
}

func TestFarLaptopJoins(t *testing.T) {
	internet.Simulate(t, func(_ *testing.T, w *world) {
		w.Start("server", w.Server())
		site := w.Site(simnet.NATDrops)
		site.SetUplink(simnet.Fault{Latency: 900 * time.Millisecond})
		w.Start("laptop", internet.At(site, "192.168.1.10/24"))
		w.Settle()
	})
}

func TestRepeatedCallBacksStayWithinTheRateLimit(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.Server())
		caller := w.Start("caller", w.Server())
		leaf := w.Start("leaf", internet.At(w.Site(simnet.NATDrops), "192.168.1.10/24"))
		cut(w, caller, leaf)
		w.Settle()
		w.Must(caller.Reaches(leaf))
		ln, err := leaf.Listen("many")
		w.Must(err)
		defer ln.Close()
		var dials sync.WaitGroup
		for range 60 {
			dials.Go(func() {
				conn, err := caller.Dial(t.Context(), "leaf", "many")
				if err != nil {
					t.Error(err)
					return
				}
				_ = conn.Close()
			})
		}
		dials.Wait()
		if strings.Contains(leaf.Log.String(), "too many requests from that node") {
			t.Error("the leaf rate-limited the call-back requests")
		}
	})
}

func TestSuspectedCallBackRouteIsRestoredWithoutFlapping(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.Server())
		caller := w.Start("caller", w.Server())
		leaf := w.Start("leaf", internet.At(w.Site(simnet.NATDrops), "192.168.1.10/24"))
		w.Settle()
		friend.Of(caller.Cluster).Router().Suspect("leaf", "")
		for range 20 {
			w.Must(caller.Reaches(leaf))
			time.Sleep(500 * time.Millisecond)
		}
		wantRoute(t, caller, leaf, underlay.RouteCallBack)
		if ways := caller.Cluster.Stats().Ways; ways.Relayed > 1 {
			t.Errorf("the route alternated between relayed and call-back: %+v", ways)
		}
	})
}

func TestBurstThroughAHomeDelaysNoDialToAnotherLeaf(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.Server())
		other := w.Start("other", internet.At(w.Site(simnet.NATDrops), "192.168.1.12/24"))
		a, _ := laptops(w, simnet.NATDrops, simnet.NATDrops, noLeafDirect)
		var dials sync.WaitGroup
		defer dials.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for range 130 {
			dials.Go(func() { _, _ = a.Dial(ctx, "b", "none") })
		}
		time.Sleep(time.Second)
		if took := transfer(w, a, other, 1); took > time.Second {
			t.Errorf("the dial took %v, want at most 1s", took)
		}
	})
}
