//go:build integration

package paths

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/internet"
	"github.com/parley-mesh/parley/unicast"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

type (
	world = internet.World
	node  = internet.Node
)

func noLeafDirect(cfg *parley.Config) { cfg.Cluster.NoLeafDirect = true }
func relayOff(cfg *parley.Config)     { cfg.Mail.Relay = unicast.RelayOff }
func asUsual(*parley.Config)          {}

// laptops starts two leaves whose networks have the same private addresses.
func laptops(w *world, left, right simnet.NAT, options ...internet.Option) (a, b *node) {
	a = w.Start("a", internet.At(w.Site(left), "192.168.1.10/24"), options...)
	b = w.Start("b", internet.At(w.Site(right), "192.168.1.11/24"))
	w.Settle()
	return a, b
}

// neighbors starts two leaves at one site.
func neighbors(w *world, second string, options ...internet.Option) (a, b *node) {
	site := w.Site(simnet.NATDrops)
	a = w.Start("a", internet.At(site, "192.168.1.10/24"), options...)
	b = w.Start("b", internet.At(site, second))
	w.Settle()
	return a, b
}

// transfer sends size bytes on a new connection and returns how long the dial took.
func transfer(w *world, from, to *node, size int) (dialed time.Duration) {
	w.T.Helper()
	ln, err := to.Listen("sink")
	w.Must(err)
	defer ln.Close()
	begun := time.Now()
	out, err := from.Dial(w.T.Context(), to.Name(), "sink")
	w.Must(err)
	dialed = time.Since(begun)
	var writing sync.WaitGroup
	defer writing.Wait()
	writing.Go(func() {
		defer out.Close()
		_, _ = out.Write(make([]byte, size))
	})
	in, err := ln.Accept()
	w.Must(err)
	defer in.Close()
	if got, err := io.Copy(io.Discard, in); err != nil || int(got) != size {
		w.T.Errorf("%d of %d bytes have arrived: %v", got, size, err)
	}
	return dialed
}

func wantRoute(t *testing.T, from, to *node, kind underlay.RouteKind) {
	t.Helper()
	if way := from.WayTo(to); way.Kind != kind {
		t.Errorf("%s reaches %s by %+v, want %s", from.Name(), to.Name(), way, kind)
	}
}

func TestLeavesPunchThroughCommonNATs(t *testing.T) {
	for name, nats := range map[string][2]simnet.NAT{
		"both drop":   {simnet.NATDrops, simnet.NATDrops},
		"one rejects": {simnet.NATDrops, simnet.NATRejects},
		"both reject": {simnet.NATRejects, simnet.NATRejects},
	} {
		t.Run(name, func(t *testing.T) {
			internet.Simulate(t, func(t *testing.T, w *world) {
				const size = 4 << 20
				server := w.Start("server", w.Server())
				a, b := laptops(w, nats[0], nats[1])
				b.Site.SetUplink(simnet.Fault{Latency: 25 * time.Millisecond})
				before := server.Host.Traffic().Received
				transfer(w, a, b, size)
				if carried := server.Host.Traffic().Received - before; carried > size/100 {
					t.Errorf("the server relayed %d bytes of the first connection, want under 1%%", carried)
				}
				for range 10 {
					transfer(w, b, a, 1)
				}
				if ways := b.Cluster.Stats().Ways; ways.Punched < 10 || ways.Relayed > 0 {
					t.Errorf("got reverse routes %+v, want all 10 punched", ways)
				}
			})
		})
	}
}

func TestFailedHolePunchingDelaysOnlyTheFirstDial(t *testing.T) {
	var usual time.Duration
	internet.Simulate(t, func(_ *testing.T, w *world) {
		w.Start("server", w.Server())
		a, b := laptops(w, simnet.NATRandom, simnet.NATDrops, noLeafDirect)
		usual = transfer(w, a, b, 1)
	})
	internet.Simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.Server())
		a, b := laptops(w, simnet.NATRandom, simnet.NATDrops)
		if took := transfer(w, a, b, 1); took > usual+500*time.Millisecond {
			t.Errorf("the first dial took %v, want at most 500ms more than the %v without hole punching", took, usual)
		}
		for range 30 {
			time.Sleep(20 * time.Second)
			if took := transfer(w, a, b, 1); took > usual+5*time.Millisecond {
				t.Fatalf("a later dial took %v, want the same as the %v without hole punching", took, usual)
			}
		}
		wantRoute(t, a, b, underlay.RouteRelayed)
		if ways := a.Cluster.Stats().Ways; ways.PunchesFailed < 2 || ways.PunchesFailed > 8 || ways.Searches > 10 {
			t.Errorf("after ten minutes: got %+v, want 2 to 8 failed punches and at most 10 searches", ways)
		}
	})
}

func TestDistantLeavesEventuallyConnectDirectly(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.Server())
		a, b := laptops(w, simnet.NATDrops, simnet.NATDrops)
		b.Site.SetUplink(simnet.Fault{Latency: 300 * time.Millisecond})
		w.Within(time.Minute, "a direct connection", func() bool {
			transfer(w, a, b, 1)
			return a.WayTo(b).Kind == underlay.RoutePunched
		})
	})
}

func TestNearestHomeRelays(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		far := w.Server()
		w.Net.Add(simnet.Fault{HitsHosts: func(a, b *simnet.Host) bool { return a == far.Host || b == far.Host }, Latency: 100 * time.Millisecond})
		w.Start("far", far)
		w.Start("near", w.Server())
		a, b := laptops(w, simnet.NATRandom, simnet.NATRandom)
		for range 10 {
			transfer(w, a, b, 1)
			if way := a.WayTo(b); way.Via != "near" {
				t.Fatalf("got route %+v, want one via near", way)
			}
		}
	})
}

func TestNeighborTrafficStaysOffTheUplink(t *testing.T) {
	for name, second := range map[string]string{"one network": "192.168.1.11/24", "two networks": "192.168.2.11/24"} {
		t.Run(name, func(t *testing.T) {
			internet.Simulate(t, func(t *testing.T, w *world) {
				const size = 4 << 20
				w.Start("server", w.Server())
				a, b := neighbors(w, second)
				before := a.Site.Traffic().Sent
				transfer(w, a, b, size)
				if crossed := a.Site.Traffic().Sent - before; crossed > size/100 {
					t.Errorf("%d bytes crossed the uplink, want under 1%%", crossed)
				}
				wantRoute(t, a, b, underlay.RouteDirect)
			})
		})
	}
}

func TestNeighborsCommunicateWithoutTheirUplink(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		server := w.Start("server", w.Server())
		a, b := neighbors(w, "192.168.1.11/24")
		a.Site.SetUplink(simnet.Fault{Cut: true})
		time.Sleep(time.Minute)
		if a.Lists(server) {
			t.Error("the server is still listed")
		}
		w.Must(a.Reaches(b))
		w.Must(b.Reaches(a))
		transfer(w, a, b, 1)

		wake := w.Net.Add(simnet.Fault{HitsHosts: func(from, to *simnet.Host) bool { return from == b.Host || to == b.Host }, Cut: true})
		w.Within(20*time.Second, "the sleeping neighbour fails", func() bool { return !a.Lists(b) })
		wake()
		w.Within(30*time.Second, "it is listed again", func() bool { return a.Lists(b) && b.Lists(a) })
		failures := strings.Count(a.Log.String(), "member failed")
		a.Site.SetUplink(internet.Uplink)
		w.Settle()
		w.WantAllReached()
		if failures == 0 || strings.Count(a.Log.String(), "member failed") != failures {
			t.Error("want member failures during the outage, and none after the uplink returned")
		}
	})
}

func TestPunchedTransferSurvivesLossOfTheOnlyHome(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		server := w.Start("server", w.Server())
		a, b := laptops(w, simnet.NATDrops, simnet.NATDrops)
		w.Must(a.Reaches(b))
		a.Site.SetUplink(simnet.Fault{Latency: 10 * time.Millisecond, Rate: 600_000})
		time.AfterFunc(2*time.Second, server.Process.Kill)
		transfer(w, a, b, 2<<20)
		w.Must(a.Reaches(b))
		b.Process.Kill()
		w.Within(12*time.Second, "the crash is noticed", func() bool { return !a.Lists(b) })
	})
}

func TestDirectPeerDetectsACrashAsFastAsTheHome(t *testing.T) {
	internet.Simulate(t, func(_ *testing.T, w *world) {
		server := w.Start("server", w.Server())
		a, b := neighbors(w, "192.168.1.11/24")
		w.WantAllReached()
		b.Host.Power(false)
		w.Within(9*time.Second, "the home notices", func() bool { return !server.Lists(b) })
		w.Within(100*time.Millisecond, "the neighbour notices", func() bool { return !a.Lists(b) })
	})
}

func TestNoLeafDirectOnAnyNodeForcesRelaying(t *testing.T) {
	for name, start := range map[string]func(*world) (a, b *node){
		"at a leaf": func(w *world) (a, b *node) {
			w.Start("server", w.Server())
			return laptops(w, simnet.NATDrops, simnet.NATDrops, noLeafDirect)
		},
		"at a neighbour": func(w *world) (a, b *node) {
			w.Start("server", w.Server())
			return neighbors(w, "192.168.1.11/24", noLeafDirect)
		},
		"at the home": func(w *world) (a, b *node) {
			w.Start("server", w.Server(), noLeafDirect)
			return laptops(w, simnet.NATDrops, simnet.NATDrops)
		},
	} {
		t.Run(name, func(t *testing.T) {
			internet.Simulate(t, func(t *testing.T, w *world) {
				a, b := start(w)
				for _, pair := range [][2]*node{{a, b}, {b, a}} {
					transfer(w, pair[0], pair[1], 1)
					wantRoute(t, pair[0], pair[1], underlay.RouteRelayed)
					if ways := pair[0].Cluster.Stats().Ways; ways.Punched+ways.PunchesFailed > 0 {
						t.Errorf("%s attempted hole punching: %+v", pair[0].Name(), ways)
					}
				}
			})
		})
	}
}

func TestRelayOffAllowsOnlyDirectRoutes(t *testing.T) {
	for name, c := range map[string]struct {
		home, leaf internet.Option
		want       string
	}{
		"at the home": {relayOff, asUsual, "enable it"},
		"at the leaf": {asUsual, relayOff, "relaying is off"},
	} {
		t.Run(name, func(t *testing.T) {
			internet.Simulate(t, func(t *testing.T, w *world) {
				w.Start("server", w.Server(), c.home)
				hidden := w.Start("hidden", internet.At(w.Site(simnet.NATRandom), "10.1.1.1/24"))
				a, b := laptops(w, simnet.NATDrops, simnet.NATDrops, c.leaf)
				w.Must(a.Reaches(b))
				if err := a.Reaches(hidden); !strings.Contains(fmt.Sprint(err), c.want) {
					t.Errorf("got %v, want %q", err, c.want)
				}
			})
		})
	}
}

func TestPunchedPeerReturnsWithoutAHome(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		server := w.Start("server", w.Server())
		a := w.Start("a", internet.At(w.Site(simnet.NATDrops), "192.168.1.10/24"))
		b := w.Start("b", internet.At(w.Site(simnet.NATDrops), "192.168.2.10/24"))
		w.Settle()
		w.Must(a.Reaches(b))
		ln, err := b.Listen("ssh")
		w.Must(err)
		out, err := a.Dial(t.Context(), "b", "ssh")
		w.Must(err)
		in, err := ln.Accept()
		w.Must(err)
		typeFor := func(seconds int) {
			for range seconds {
				_, err := out.Write([]byte{0})
				w.Must(err)
				_, err = in.Read(make([]byte, 1))
				w.Must(err)
				time.Sleep(time.Second)
			}
		}
		server.Process.Kill()
		typeFor(20)
		w.Within(time.Minute, "the silent peer has failed", func() bool { return !b.Lists(a) })
		typeFor(6)
		if !b.Lists(a) {
			t.Error("the peer is still listed as failed although its data arrives")
		}
	})
}
