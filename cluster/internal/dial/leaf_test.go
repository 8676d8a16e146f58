package dial

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

func TestLeafCallsAMemberBackOrUsesItsHome(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.home()
		member, leaf := c.member("member"), c.leaf("leaf", c.site(simnet.NATDrops))
		const dials = maxCallBacks + 1 // the limit applies only to concurrent callbacks
		for range dials {
			member.wantPath(leaf, underlay.RouteCallBack, "")
		}
		if got := leaf.dialer.Counts.CallBacks.Load(); got != dials {
			c.Errorf("got %d callbacks, want %d", got, dials)
		}
		if _, err := member.dial(leaf, echoPort+1, underlay.DialOptions{}); err != errLeafUnshared {
			c.Errorf("got %v, want %v", err, errLeafUnshared)
		}

		member.dialer.Suspect("leaf", "")
		member.wantPath(leaf, underlay.RouteRelayed, "home")
		sleep(avoidTime)
		member.wantPath(leaf, underlay.RouteCallBack, "")
		c.partition(member, leaf)
		member.wantPath(leaf, underlay.RouteRelayed, "home")
	})
}

func TestLeafCallsBackOnlyForValidRequests(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.member("uninvolved")
		member, leaf := c.member("member"), c.leaf("leaf", c.site(simnet.NATDrops))
		for name, change := range map[string]func(*wire.ConnectRequest){
			"valid":             func(*wire.ConnectRequest) {},
			"invalid signature": func(r *wire.ConnectRequest) { r.Seal = []byte("invalid") },
			"expired":           func(r *wire.ConnectRequest) { r.Time = r.Time.Add(-MaxRequestAge - time.Second) },
			"other instance":    func(r *wire.ConnectRequest) { r.Port.Instance++ },
			"third party":       func(r *wire.ConnectRequest) { r.Meet = "uninvolved" },
		} {
			request, err := member.dialer.NewConnectRequest(leaf.record, echoPort, "member")
			c.check(err)
			change(&request)
			before := c.network.Counts().Dials
			leaf.dialer.HandleConnectRequest(request.Append(nil))
			sleep(time.Second)
			if dialed := c.network.Counts().Dials > before; dialed != (name == "valid") {
				c.Errorf("%s: dialed = %v, want a dial only for the valid request", name, dialed)
			}
		}
	})
}

func TestLeavesWithoutAHomeReachOnlyTheirOwnSite(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		site := c.site(simnet.NATDrops)
		a, near, far := c.leaf("a", site), c.leaf("near", site), c.leaf("far", c.site(simnet.NATDrops))
		a.wantPath(near, underlay.RouteDirect, "")
		a.wantFailure(far, underlay.DialOptions{}, ErrNoHome)
		if !a.dialer.IsNeighbor(c.Context(), near.record) || a.dialer.IsNeighbor(c.Context(), far.record) {
			c.Error("IsNeighbor must report exactly the leaf at the same site")
		}
	})
}

func TestHolePunchingWorksThroughAHomeThatDoesNotRelay(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.home().dialer.SetRelay(false)
		a := c.leaf("a", c.site(simnet.NATDrops))
		a.wantPath(c.leaf("b", c.site(simnet.NATDrops)), underlay.RoutePunched, "")
		a.wantFailure(c.leaf("symmetric", c.site(simnet.NATRandom)), underlay.DialOptions{}, errRelayOff)
	})
}

func TestFailedHolePunchingIsRetriedInTheBackground(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.home()
		a, b := c.leaf("a", c.site(simnet.NATDrops)), c.leaf("b", c.site(simnet.NATDrops))
		repair := c.partition(a, b)
		a.wantPath(b, underlay.RouteRelayed, "home")
		if took := a.wantPath(b, underlay.RouteRelayed, "home"); took >= quickPunch {
			c.Errorf("the second dial took %v, want less than quickPunch", took)
		}
		repair()
		sleep(time.Minute)
		a.wantPath(b, underlay.RouteRelayed, "home")
		sleep(5 * time.Second)
		a.wantPath(b, underlay.RoutePunched, "")
	})
}

func TestLeafMoveResetsHolePunchingBackoff(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.home()
		a, b := c.leaf("a", c.site(simnet.NATDrops)), c.leaf("b", c.site(simnet.NATDrops))
		repair := c.partition(a, b)
		a.wantPath(b, underlay.RouteRelayed, "home")
		repair()
		b.dialer.AnnounceMove()
		synctest.Wait()
		a.wantPath(b, underlay.RoutePunched, "")
	})
}

func TestHomeWithRelayingOffDoesNotRelayAfterAnIntroduction(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		home := c.home()
		home.dialer.SetRelay(false)
		caller, leaf := c.leaf("a", c.site(simnet.NATDrops)).dialer, c.leaf("b", c.site(simnet.NATDrops))
		request, err := caller.NewConnectRequest(leaf.record, echoPort, "home")
		c.check(err)
		request.Flags |= wire.FlagHolePunch
		conn, err := caller.Transport.DialForPreamble(c.Context(), home.record.Addr, true)
		c.check(err)
		defer conn.Close()
		c.check(write(conn, wire.Preamble(wire.PreambleSplice, caller.Transport.Keys().Encrypt(request.Append(nil)))))
		_, err = caller.AwaitAccepted(c.Context(), conn)
		c.check(err)

		c.check(write(conn, []byte{wire.Accepted})) // selects the relayed connection, which the home did not offer
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			c.Error("the home relayed the leaf's response")
		}
	})
}

func TestDualStackLeafFallsBackToIPv4ForHolePunching(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		home4, home6 := c.publicAddr(), netip.MustParsePrefix("2001:db8:1::1/64")
		homeHost := c.network.AddHost(home6, netip.PrefixFrom(home4, 32))
		c.start(wirefmt.Metadata{Name: "home", Home: true, Also: []netip.Addr{home4}}, homeHost, home6.Addr())
		leaf4, leaf6 := netip.MustParsePrefix("10.0.0.2/24"), netip.MustParsePrefix("2001:db8:2::1/64")
		dualStack := c.start(wirefmt.Metadata{Name: "dual", Leaf: true}, c.site(simnet.NATDrops).AddHost(leaf4, leaf6), leaf4.Addr())
		onlyIPv4 := c.leaf("ipv4", c.site(simnet.NATDrops))

		for range 2 { // the second dial starts a retry in the background
			dualStack.wantPath(onlyIPv4, underlay.RouteRelayed, "home")
			sleep(time.Minute)
		}
		dualStack.wantPath(onlyIPv4, underlay.RoutePunched, "")
	})
}
