//go:build integration

package reach

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/test/tools/internet"
)

func TestThreeCloudsAndTwoLaptops(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		first := w.Start("first", w.cloud(1), seedAt(1)) // as its own seed, it learns its public address only when another node joins
		second := w.Start("second", w.cloud(2), seedAt(1))
		third := w.Start("third", w.cloud(3), seedAt(1))
		a := w.Start("a", at(w.site(4), 20), seedAt(1))
		b := w.Start("b", at(w.site(5), 20), seedAt(1))
		w.wantTalk(w.Nodes...)
		w.Within(5*time.Second, "the first node learns its address", func() bool { return hasSigned(first, public(1)) })
		w.wantAddr(first, private(11).Addr())
		w.wantAddr(second, public(2))
		first.Process.Kill()
		w.wantTalk(second, third, a, b)
		w.wantNeverLeaves(first, second, third)
	})
}

func TestOwnMappedAddressIsNotReportedAsADeadSeed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.server(1))
		m := w.cloud(2)
		m.Site.SetHairpin(false)
		if hasLogged(w.Start("cloud", m, seeds(public(1).String(), public(2).String())), "a seed did not respond") {
			t.Error("the node warned that its own address did not respond")
		}
	})
}

func TestCloudsWithoutIdentities(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.Start("first", w.cloud(1), noIdentity)
		w.Start("second", w.cloud(2), seedAt(1), noIdentity)
		w.Start("third", w.cloud(3), seedAt(2), noIdentity)
		w.wantTalk(w.Nodes...)
	})
}

func TestAdvertiseIsTheOnlyAddress(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.server(1))
		cloud := w.Start("cloud", w.cloud(2), seedAt(1), advertisePrivate)
		time.Sleep(20 * time.Second)
		w.wantAddr(cloud, private(11).Addr())
		if !isLeaf(cloud) {
			t.Error("the node is a member, want a leaf")
		}
	})
}

func advertisePrivate(c *parley.Config) { c.Cluster.Advertise = private(11).Addr().String() }

func TestSearchDoesNotSlowTheJoinOfALaptop(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.server(1))
		begun := time.Now()
		w.Start("a", at(w.site(2), 11), seedAt(1), advertisePrivate).Close()
		without := time.Since(begun)
		begun = time.Now()
		w.Start("b", at(w.site(3), 20), seedAt(1)).Close()
		if with := time.Since(begun); with > without+100*time.Millisecond {
			t.Errorf("the join took %v, and %v without the address search", with, without)
		}
	})
}

func TestMappedAddressComesChangesAndGoes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.server(1))
		site := w.site(2)
		home := w.Start("home", at(site, 5), seedAt(1))
		closePort := site.Forward(7946, gossip(private(5).Addr()))
		w.Within(15*time.Second, "the leaf becomes a member", func() bool { return !isLeaf(home) })
		w.wantAddr(home, public(2))
		w.wantTalk(w.Nodes...)

		site.Renumber(public(3))
		w.Within(time.Minute, "it signs the new address", func() bool { return hasSigned(home, public(3)) })
		w.wantAddr(home, public(3))
		w.wantTalk(w.Nodes...)

		closePort()
		w.Within(time.Minute, "it becomes a leaf", func() bool { return isLeaf(home) })
		w.wantAddr(home, private(5).Addr())
		w.wantTalk(w.Nodes...)
	})
}

func TestSharedRouterIsSignedOnlyByItsTarget(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.server(1))
		site := w.site(2)
		site.Forward(7946, gossip(private(5).Addr()))
		w.wantAddr(w.Start("target", at(site, 5), seedAt(1)), public(2))
		other := w.Start("other", at(site, 6), seedAt(1))
		time.Sleep(20 * time.Second)
		w.wantAddr(other, private(6).Addr())
		w.wantTalk(w.Nodes...)
	})
}

// distorted is a network that rewrites the addresses that a node dials and, optionally, the remote addresses that it
// sees.
type distorted struct {
	*simnet.Process
	dial func(address string) string
	seen map[netip.Addr]netip.Addr
}

func (d distorted) on(m internet.Machine) internet.Machine {
	m.Distort = func(p *simnet.Process) underlay.Network {
		d.Process = p
		return d
	}
	return m
}

func (d distorted) DialContext(ctx context.Context, address string) (net.Conn, error) {
	return d.Process.DialContext(ctx, d.dial(address))
}

func (d distorted) Listen(address string) (net.Listener, error) {
	ln, err := d.Process.Listen(address)
	return distortedListener{ln, d.seen}, err
}

type distortedListener struct {
	net.Listener
	seen map[netip.Addr]netip.Addr
}

func (l distortedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if ip, ok := l.seen[conn.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()]; ok {
		return distortedConn{conn, ip}, nil
	}
	return conn, nil
}

type distortedConn struct {
	net.Conn
	from netip.Addr
}

func (c distortedConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(gossip(c.from)) }

// liar returns a network for a node that tells victim that its public address is bystander's, and redirects the
// confirming dial-back to victim.
func liar(victim, bystander netip.Addr) distorted {
	dial := func(address string) string {
		if address == gossip(bystander).String() {
			return gossip(victim).String()
		}
		return address
	}
	return distorted{dial: dial, seen: map[netip.Addr]netip.Addr{victim: bystander}}
}

func TestAddressBehindALoadBalancerIsNotAdopted(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var turn atomic.Int64
		balance := func(address string) string {
			if address == gossip(public(2)).String() && turn.Add(1)%2 == 0 {
				return gossip(public(1)).String()
			}
			return address
		}
		w.Start("server", distorted{dial: balance}.on(w.server(1)))
		backend := w.Start("backend", w.cloud(2), seedAt(1))
		time.Sleep(time.Minute)
		w.wantAddr(backend, private(11).Addr())
	})
}

func TestSecondMemberCorrectsAFalseAddress(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.Start("liar", liar(public(3), public(9)).on(w.server(1)))
		honest := w.Start("honest", w.server(2), seedAt(1))
		cloud := w.Start("cloud", w.cloud(3), seedAt(1))
		// At first the joining node knows only the liar. It may meet the honest member while it waits for the members
		// to list it.
		w.Within(5*time.Second, "it takes the address and withdraws it", func() bool {
			return hasLogged(cloud, "no longer reachable at its mapped address") && cloud.Addr() != gossip(public(9)).String()
		})
		w.Within(30*time.Second, "it signs the true one", func() bool { return hasSigned(cloud, public(3)) })
		w.wantTalk(honest, cloud)
	})
}

func TestLiarCannotChangeAConfirmedAddress(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.Start("honest", w.server(1))
		cloud := w.Start("cloud", w.cloud(3), seedAt(1))
		d := distorted{seen: map[netip.Addr]netip.Addr{public(3): public(9)}}
		d.dial = func(address string) string {
			switch address {
			case gossip(public(9)).String():
				return gossip(public(3)).String()
			case gossip(public(3)).String():
				return gossip(public(9)).String()
			}
			return address
		}
		w.Start("second", w.server(4), seedAt(1))
		time.Sleep(10 * time.Second)
		w.Start("liar", d.on(w.server(2)), seedAt(1))
		w.Within(30*time.Minute, "the liar is asked", func() bool { return hasLogged(cloud, "other members do not confirm") })
		time.Sleep(10 * time.Second)
		w.wantAddr(cloud, public(3))
		w.wantNeverLeaves(cloud)
	})
}

func TestPublicMemberCannotAssignAPrivateAddress(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		for i, inner := range []string{"10.0.0.7", "192.168.0.1", "127.0.0.1", "169.254.0.7"} {
			w.Start(fmt.Sprint("liar", i), liar(public(20+i), netip.MustParseAddr(inner)).on(w.server(10+i)))
			w.wantAddr(w.Start(fmt.Sprint("cloud", i), w.cloud(20+i), seedAt(10+i)), private(11).Addr())
		}
	})
}

func TestServersOfOneFamilyJoinADualSeed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		dual := func(i int) internet.Machine {
			return w.host(netip.PrefixFrom(public(i), 24), netip.MustParsePrefix(fmt.Sprintf("2001:db8:%d::2/64", i)))
		}
		seed := w.Start("seed", dual(1))
		other := w.Start("other", dual(2), seedAt(1))
		six := w.Start("six", w.host(netip.MustParsePrefix("2001:db8:3::2/64")), seeds("2001:db8:1::2"))
		four := w.Start("four", w.server(4), seedAt(1))
		time.Sleep(time.Minute)
		w.wantTalk(w.Nodes...)
		seed.Process.Kill()
		time.Sleep(30 * time.Second)
		w.wantTalk(other, six, four)
		w.wantNeverLeaves(w.Nodes...)
	})
}

func TestRememberedMemberIsFoundFromAnotherNetwork(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		site := w.site(1)
		site.Forward(7946, gossip(private(5).Addr()))
		server := w.Start("server", at(site, 5))
		visitor := w.Start("visitor", w.server(2), seedAt(1))
		dir := t.TempDir()
		remembers := func(c *parley.Config) { c.Cluster.DataDir = dir }
		laptop := w.Start("laptop", at(site, 20), seeds("10.0.0.5"), remembers)
		time.Sleep(10 * time.Second)
		w.Must(laptop.Close())
		visitor.Process.Kill()
		w.wantTalk(server, w.Start("laptop", at(w.site(3), 20), remembers))
	})
}
