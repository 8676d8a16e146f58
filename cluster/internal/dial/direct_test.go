package dial

import (
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

func TestReachableMemberIsDialedDirectly(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b := c.member("a"), c.member("b")
		c.member("relay")
		a.wantPath(b, underlay.RouteDirect, "")
		if _, err := a.dial(b, echoPort+1, underlay.DialOptions{}); err != underlay.ErrDirect {
			c.Errorf("a port that is not shared: got %v, want %v", err, underlay.ErrDirect)
		}

		time.AfterFunc(100*time.Millisecond, c.partition(a, b)) // one lost SYN must not trigger the relay
		a.wantPath(b, underlay.RouteDirect, "")
	})
}

func TestDialForAnEarlierInstanceIsRejected(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, earlier := c.member("a"), c.member("b")
		earlier.dialer.Transport.Shutdown()
		later := c.start(wirefmt.Metadata{Name: "b"}, earlier.host, earlier.record.Addr.Addr())
		a.wantFailure(earlier, underlay.DialOptions{}, errHungUp)
		a.wantPath(later, underlay.RouteDirect, "")
	})
}

func TestDialNoticesARepairedLinkQuickly(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		const outage = 15500 * time.Millisecond
		a, b := c.member("a"), c.member("b")
		time.AfterFunc(outage, c.partition(a, b))
		if took := a.wantPath(b, underlay.RouteDirect, ""); took > outage+time.Second {
			c.Errorf("connected %v after the repair, want at most 1s", took-outage)
		}
	})
}

func TestSearchSkipsAnAddressAtWhichAnotherNodeResponds(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, other, actual := c.member("a"), c.member("other"), c.publicAddr()
		md := wirefmt.Metadata{Name: "b", Also: []netip.Addr{actual}}
		b := c.start(md, c.network.AddHost(netip.PrefixFrom(actual, 32)), other.record.Addr.Addr())
		for range 2 {
			a.wantPath(b, underlay.RouteDirect, "")
			sleep(time.Minute)
		}
		if addr, searches := a.dialer.PacketAddr(b.record), a.dialer.Counts.Searches.Load(); addr.Addr() != actual || searches != 1 {
			c.Errorf("packets go to %v after %d searches, want %v after one", addr, searches, actual)
		}
	})
}

func TestDialFailsOverToAnotherAddress(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, main, spare := c.member("a"), c.publicAddr(), c.publicAddr()
		host := c.network.AddHost(netip.PrefixFrom(main, 32), netip.PrefixFrom(spare, 32))
		b := c.start(wirefmt.Metadata{Name: "b", Also: []netip.Addr{spare}}, host, main)
		a.wantPath(b, underlay.RouteDirect, "")
		host.MoveTo(nil, netip.PrefixFrom(spare, 32))
		sleep(time.Minute)
		if took := a.wantPath(b, underlay.RouteDirect, ""); took > time.Second {
			c.Errorf("the failover took %v, want at most 1s", took)
		}
	})
}

func TestForwardedPortCarriesConnectionsButNoPackets(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, site, private := c.member("a"), c.site(simnet.NATDrops), netip.MustParsePrefix("10.0.0.2/24")
		b := c.start(wirefmt.Metadata{Name: "b"}, site.AddHost(private), private.Addr())
		site.Forward(8000, b.record.Addr)
		a.dialer.NoteReached("b", netip.AddrPortFrom(site.Public(), 8000))
		a.wantPath(b, underlay.RouteDirect, "")
		sleep(time.Minute)
		if addr := a.dialer.PacketAddr(b.record); addr != b.record.Addr {
			c.Errorf("packets go to %v, which is not in the node's record", addr)
		}
	})
}

func TestPathIsForgottenWhenTheNodeMoves(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b := c.member("a"), c.member("b")
		a.wantPath(b, underlay.RouteDirect, "")
		moved := *b.record
		moved.Addr = netip.AddrPortFrom(c.publicAddr(), gossipPort)
		a.dialer.NoteRecord(b.record, &moved)
		if path := a.dialer.Route("b"); path.Kind != underlay.RouteUnknown {
			c.Errorf("the path is still %+v", path)
		}
	})
}

func TestOverloadedMemberIsNotSearchedForAgain(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b := c.member("a"), c.member("b")
		c.member("relay")
		b.dialer.Transport.Shutdown()
		ln, err := b.host.Start().Listen(b.record.Addr.String())
		c.check(err)
		defer ln.Close()
		go func() {
			if conn, err := ln.Accept(); err == nil {
				conn.Read(make([]byte, 64<<10)) // otherwise the close would be a reset, which discards the report
				tcp.ReportOverload(conn)
				conn.Close()
			}
		}()
		a.dialer.Suspect("b", "")
		a.wantFailure(b, underlay.DialOptions{DirectOnly: true}, tcp.ErrOverloaded)
		if a.dialer.known(b.record).suspected {
			c.Error("the next dial would search again")
		}
	})
}
