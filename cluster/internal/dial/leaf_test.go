package dial

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/underlay"
)

func TestLeafCallsAMemberBackOrUsesItsHome(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.home()
		member, leaf := c.member("member"), c.leaf("leaf", c.site(simnet.NATDrops))
		const dials = maxCallBacks + 1 // the limit applies only to concurrent callbacks
		for range dials {
			member.wantPath(leaf, underlay.WayCallBack, "")
		}
		if got := leaf.dialer.Counts.CallBacks.Load(); got != dials {
			c.Errorf("%d callbacks for %d dials", got, dials)
		}
		if _, err := member.dial(leaf, echoPort+1, underlay.DialOptions{}); err != errLeafUnshared {
			c.Errorf("got %v, want %v", err, errLeafUnshared)
		}

		member.dialer.Doubt("leaf", "")
		member.wantPath(leaf, underlay.WayRelayed, "home")
		sleep(avoidTime)
		member.wantPath(leaf, underlay.WayCallBack, "")
		c.partition(member, leaf)
		member.wantPath(leaf, underlay.WayRelayed, "home")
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
				c.Errorf("%s: dialed = %v", name, dialed)
			}
		}
	})
}

func TestLeavesWithoutAHomeReachOnlyTheirOwnSite(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		site := c.site(simnet.NATDrops)
		a, near, far := c.leaf("a", site), c.leaf("near", site), c.leaf("far", c.site(simnet.NATDrops))
		a.wantPath(near, underlay.WayDirect, "")
		a.wantFailure(far, underlay.DialOptions{}, ErrNoHome)
		if !a.dialer.IsNeighbour(c.Context(), near.record) || a.dialer.IsNeighbour(c.Context(), far.record) {
			c.Error("IsNeighbour must report exactly the leaf at the same site")
		}
	})
}

func TestHolePunchingWorksThroughAHomeThatDoesNotRelay(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.home().dialer.SetRelay(false)
		a := c.leaf("a", c.site(simnet.NATDrops))
		a.wantPath(c.leaf("b", c.site(simnet.NATDrops)), underlay.WayPunched, "")
		a.wantFailure(c.leaf("symmetric", c.site(simnet.NATRandom)), underlay.DialOptions{}, errCopyOff)
	})
}

func TestFailedHolePunchingIsRetriedInTheBackground(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.home()
		a, b := c.leaf("a", c.site(simnet.NATDrops)), c.leaf("b", c.site(simnet.NATDrops))
		repair := c.partition(a, b)
		a.wantPath(b, underlay.WayRelayed, "home")
		if took := a.wantPath(b, underlay.WayRelayed, "home"); took >= quickPunch {
			c.Errorf("the second dial waited %v", took)
		}
		repair()
		sleep(time.Minute)
		a.wantPath(b, underlay.WayRelayed, "home")
		sleep(5 * time.Second)
		a.wantPath(b, underlay.WayPunched, "")
	})
}

func TestMoveOfALeafEndsTheHolePunchingBackoff(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.home()
		a, b := c.leaf("a", c.site(simnet.NATDrops)), c.leaf("b", c.site(simnet.NATDrops))
		repair := c.partition(a, b)
		a.wantPath(b, underlay.WayRelayed, "home")
		repair()
		b.dialer.AnnounceMove()
		synctest.Wait()
		a.wantPath(b, underlay.WayPunched, "")
	})
}
