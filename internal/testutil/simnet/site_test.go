package simnet

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

var (
	addr     = netip.MustParseAddr
	addrPort = netip.MustParseAddrPort
	prefix   = netip.MustParsePrefix

	errSilence = context.DeadlineExceeded
)

const serverAt = "198.51.100.1:80"

// sites is a server and two sites, whose hosts have the same private address.
type sites struct {
	n            *Network
	office, cafe *Site
	server, a, b *Process
	l            net.Listener // the server's listener
}

func inSites(t *testing.T, office, cafe NAT, f func(t *testing.T, w *sites)) {
	synctest.Test(t, func(t *testing.T) {
		n := New(1)
		w := &sites{n: n, office: n.AddSite(addr("203.0.113.1"), office), cafe: n.AddSite(addr("203.0.113.2"), cafe)}
		w.server = n.AddHost(prefix("198.51.100.1/24"), prefix("2001:db8::1/64")).Start()
		w.a = w.office.AddHost(prefix("192.168.1.10/24")).Start()
		w.b = w.cafe.AddHost(prefix("192.168.1.10/24")).Start()
		w.l = listenAt(t, w.server, "[::]:80")
		f(t, w)
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// connect dials address from p and accepts on l. It checks that l sees the source address seenAs.
func connect(t *testing.T, p *Process, address string, l net.Listener, seenAs string) (near, far net.Conn) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	near = must(p.DialFrom(ctx, netip.AddrPort{}, addrPort(address)))
	far = must(l.Accept())
	if addrPort(far.RemoteAddr().String()).Addr() != addr(seenAs) || near.RemoteAddr().String() != address {
		t.Fatalf("from %v to %v; want from %v to %v", far.RemoteAddr(), near.RemoteAddr(), seenAs, address)
	}
	return near, far
}

func TestSeveralAddresses(t *testing.T) {
	inSites(t, NATDrops, NATDrops, func(t *testing.T, w *sites) {
		wantDial(t, w.a, "[2001:db8::1]:80", syscall.ENETUNREACH)
		want := []netip.Prefix{prefix("192.168.1.10/24"), prefix("2001:db8:1::10/64"), prefix("172.17.0.1/16")}
		w.a.Host().AddBridge(want[2])
		w.a.Host().AddBridge(prefix("127.0.0.1/8"))
		w.a.Host().MoveTo(w.office, want[:2]...)
		if got := w.a.Networks(); !slices.Equal(got, want) {
			t.Errorf("networks %v; want %v", got, want)
		}
		connect(t, w.a, "[2001:db8::1]:80", w.l, "2001:db8:1::10")
		l := listenAt(t, w.a, "0.0.0.0:80")
		connect(t, w.a, "172.17.0.1:80", l, "172.17.0.1")
		wantDial(t, w.server, "172.17.0.1:80", errSilence)
		wantDial(t, w.server, "[2001:db8:1::10]:80", errSilence)
		w.office.Map(want[1].Addr(), want[1].Addr())
		connect(t, w.server, "[2001:db8:1::10]:80", l, "2001:db8::1")
	})
}

func TestMappedAddressAndForwardedPort(t *testing.T) {
	inSites(t, NATRandom, NATRejects, func(t *testing.T, w *sites) {
		la, lb := listenAt(t, w.a, "192.168.1.10:80"), listenAt(t, w.b, "0.0.0.0:80")
		wantDial(t, w.server, "192.168.1.10:80", errSilence)
		wantDial(t, w.server, "203.0.113.1:80", errSilence)
		wantDial(t, w.server, "203.0.113.2:80", syscall.ECONNREFUSED)
		unmap := w.office.Map(addr("203.0.113.9"), w.a.Addr())
		w.cafe.Forward(8080, addrPort("192.168.1.10:80"))
		connect(t, w.b, "203.0.113.9:80", la, "203.0.113.2")
		connect(t, w.a, "203.0.113.2:8080", lb, "203.0.113.9")
		wantDial(t, w.a, "203.0.113.9:80", errSilence)
		w.office.SetHairpin(true)
		connect(t, w.a, "203.0.113.9:80", la, "203.0.113.9")
		unmap()
		wantDial(t, w.server, "203.0.113.9:80", errSilence)
	})
}

func TestDatagramsThroughRouter(t *testing.T) {
	inSites(t, NATDrops, NATDrops, func(t *testing.T, w *sites) {
		inner, outer := must(w.a.ListenPacket(addrPort("0.0.0.0:7"))), must(w.server.ListenPacket(addrPort("0.0.0.0:7")))
		wantInbound := func(to string, want int) {
			t.Helper()
			before := w.a.Host().Traffic().Received
			must(outer.WriteToUDPAddrPort([]byte{1}, addrPort(to)))
			time.Sleep(time.Second)
			if got := w.a.Host().Traffic().Received - before; got != want {
				t.Errorf("%d bytes came by %s; want %d", got, to, want)
			}
		}
		wantInbound("203.0.113.1:7", 0)
		must(inner.WriteToUDPAddrPort([]byte{1}, addrPort("198.51.100.1:7")))
		if _, from, _ := outer.ReadFromUDPAddrPort(nil); from != addrPort("203.0.113.1:7") {
			t.Errorf("a datagram came from %v, want the site's public address", from)
		}
		wantInbound("203.0.113.1:7", 1)
		time.Sleep(flowIdle)
		wantInbound("203.0.113.1:7", 0)
		w.office.Forward(8, addrPort("192.168.1.10:7"))
		wantInbound("203.0.113.1:8", 1)
		w.office.Map(addr("203.0.113.9"), w.a.Addr())
		wantInbound("203.0.113.9:7", 1)
	})
}

func TestUplink(t *testing.T) {
	inSites(t, NATDrops, NATDrops, func(t *testing.T, w *sites) {
		const size = 1e6
		neighbour := w.office.AddHost(prefix("192.168.1.11/24")).Start()
		w.office.SetUplink(Fault{Rate: 8 * size, Buffer: 10 * time.Millisecond})
		var wg sync.WaitGroup
		for _, p := range []*Process{w.a, neighbour} {
			x, y := connect(t, p, serverAt, w.l, "203.0.113.1")
			wg.Go(func() {
				if took := carry(t, x, y, size); !near(took, 2*time.Second) {
					t.Errorf("one of two streams took %v; want 2s", took)
				}
			})
		}
		wg.Wait()
		w.office.SetUplink(Fault{Cut: true})
		wantDial(t, w.a, serverAt, errSilence)
		x, y := connect(t, w.a, "192.168.1.11:80", listenAt(t, neighbour, "0.0.0.0:80"), "192.168.1.10")
		carry(t, x, y, size)
		got := []Traffic{w.office.Traffic(), neighbour.Host().Traffic(), w.server.Host().Traffic()}
		if want := []Traffic{{2 * size, 0}, {size, size}, {0, 2 * size}}; !slices.Equal(got, want) {
			t.Errorf("traffic %v; want %v", got, want)
		}
	})
}

func TestNewPublicAddressAndOtherSite(t *testing.T) {
	inSites(t, NATDrops, NATDrops, func(t *testing.T, w *sites) {
		x, _ := connect(t, w.a, serverAt, w.l, "203.0.113.1")
		w.office.Renumber(addr("203.0.113.7"))
		readError(t, x, syscall.ETIMEDOUT)
		x, _ = connect(t, w.a, serverAt, w.l, "203.0.113.7")
		w.a.Host().MoveTo(w.cafe, prefix("192.168.1.11/24"))
		readError(t, x, syscall.ETIMEDOUT)
		connect(t, w.a, serverAt, w.l, "203.0.113.2")
		w.n.Add(Fault{Cut: true, HitsHosts: func(from, _ *Host) bool { return from == w.a.Host() }})
		wantDial(t, w.a, serverAt, errSilence)
		wantDial(t, w.b, serverAt, nil)
	})
}

func TestBalancer(t *testing.T) {
	inSites(t, NATDrops, NATDrops, func(t *testing.T, w *sites) {
		const at = "192.0.2.1:443"
		lb := listenAt(t, w.b, "0.0.0.0:80")
		w.n.Balance(addrPort(at), 80, w.server.Host(), w.b.Host())
		for _, l := range []net.Listener{w.l, lb, w.l} {
			connect(t, w.a, at, l, "192.0.2.1")
		}
		w.b.Kill()
		connect(t, w.a, at, w.l, "192.0.2.1")
		w.server.Kill()
		wantDial(t, w.a, at, syscall.ECONNREFUSED)
	})
}

func TestSimultaneousOpen(t *testing.T) {
	const late = 150 * time.Millisecond
	for name, c := range map[string]struct {
		office, cafe          NAT
		late                  time.Duration // delay of the host in the cafe
		again, firewall, want bool
	}{
		"both drop":                {want: true},
		"both drop, late":          {late: late, want: true},
		"both reject":              {office: NATRejects, cafe: NATRejects, want: true},
		"the early one rejects":    {office: NATRejects, late: late, want: true},
		"the late one rejects":     {cafe: NATRejects, late: late},
		"both reject, late, again": {office: NATRejects, cafe: NATRejects, late: late, again: true, want: true},
		"random ports":             {cafe: NATRandom, again: true},
		"firewall":                 {firewall: true, again: true},
	} {
		t.Run(name, func(t *testing.T) {
			inSites(t, c.office, c.cafe, func(t *testing.T, w *sites) {
				w.office.SetUplink(Fault{Latency: 5 * time.Millisecond})
				w.cafe.SetUplink(Fault{Latency: 25 * time.Millisecond})
				if c.firewall {
					w.a.Host().Firewall(nil)
				}
				a, seenA := connect(t, w.a, serverAt, w.l, "203.0.113.1")
				b, seenB := connect(t, w.b, serverAt, w.l, "203.0.113.2")
				ctx, cancel := context.WithTimeout(t.Context(), c.late+200*time.Millisecond)
				defer cancel()
				punch := func(p *Process, own, other net.Conn) net.Conn {
					for {
						conn, err := p.DialFrom(ctx, addrPort(own.LocalAddr().String()), addrPort(other.RemoteAddr().String()))
						if !c.again || !errors.Is(err, syscall.ECONNREFUSED) {
							return conn
						}
					}
				}
				early := make(chan net.Conn)
				go func() { early <- punch(w.a, a, seenB) }()
				time.Sleep(c.late)
				y := punch(w.b, b, seenA)
				x := <-early
				if (x != nil) != c.want || (y != nil) != c.want {
					t.Fatalf("connected: %v and %v; want %v", x != nil, y != nil, c.want)
				}
				if c.want {
					write(t, x, "hello")
					read(t, y, "hello")
				}
			})
		})
	}
}

func TestPortsThatCannotBeShared(t *testing.T) {
	inSites(t, NATDrops, NATDrops, func(t *testing.T, w *sites) {
		reusable, _ := connect(t, w.a, serverAt, w.l, "203.0.113.1")
		for local, want := range map[net.Addr]error{
			reusable.LocalAddr(): syscall.EADDRNOTAVAIL,
			must(w.a.DialContext(t.Context(), serverAt)).LocalAddr(): syscall.EADDRINUSE,
			listenAt(t, w.a, "0.0.0.0:80").Addr():                    syscall.EADDRINUSE,
		} {
			if _, err := w.a.DialFrom(t.Context(), addrPort(local.String()), addrPort(serverAt)); !errors.Is(err, want) {
				t.Errorf("from %v: %v; want %v", local, err, want)
			}
		}
	})
}
