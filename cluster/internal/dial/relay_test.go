package dial

import (
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

var viaRelay = underlay.DialOptions{Via: "relay"}

func TestRelayIsUsedOnlyDuringAPartition(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b := c.member("a"), c.member("b")
		c.member("relay")
		c.partition(c.member("useless"), b)
		repair := c.partition(a, b)
		a.wantPath(b, underlay.RouteRelayed, "relay")
		if took := a.wantPath(b, underlay.RouteRelayed, "relay"); took >= relayGap {
			c.Errorf("the second dial took %v, although the working relay was known", took)
		}
		if _, err := a.dial(b, echoPort, underlay.DialOptions{DirectOnly: true}); err == nil {
			c.Error("a dial with DirectOnly succeeded")
		}
		repair()
		a.wantPath(b, underlay.RouteDirect, "")
	})
}

func TestLeavesAndObserversAreNotRelays(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a := c.member("a")
		c.member("b")
		c.member("relay")
		c.public(wirefmt.Metadata{Name: "leaf", Leaf: true})
		c.public(wirefmt.Metadata{Name: "observer", Observer: true})
		if relays := a.dialer.Relays("b"); !slices.Equal(relays, []string{"relay"}) {
			c.Errorf("got relays %v, want [relay]", relays)
		}
	})
}

func TestFailedRelayIsTheLastChoiceForAWhile(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b := c.member("a"), c.member("b")
		c.member("relay")
		c.member("other")
		_, err := a.dial(b, echoPort, viaRelay)
		c.check(err)
		a.dialer.Suspect("b", "relay")
		during := a.dialer.Relays("b")
		sleep(avoidTime)
		if after := a.dialer.Relays("b"); during[0] != "other" || after[0] != "relay" {
			c.Errorf("got relays %v and later %v, want other first and later relay first", during, after)
		}
	})
}

func TestRelayReportsWhyItRefuses(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b, relay := c.member("a"), c.member("b"), c.member("relay")
		c.partition(relay, b)
		a.wantFailure(b, viaRelay, underlay.ErrNoRoute)
		relay.forbidsRelaying.Store(true)
		a.wantFailure(b, viaRelay, ErrRefused)
		relay.dialer.SetRelay(false)
		a.wantFailure(b, viaRelay, errRelayOff)
		if load, _ := relay.dialer.RelayLoad(); load != 0 {
			c.Errorf("refused connections still use %d slots", load)
		}
	})
}

func TestPolicyChangeClosesRelayedConnections(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b, relay := c.member("a"), c.member("b"), c.member("relay")
		conn, err := a.dial(b, echoPort, viaRelay)
		c.check(err)
		relay.forbidsRelaying.Store(true)
		close(relay.policyChanged)
		c.check(conn.SetDeadline(time.Now().Add(time.Second)))
		if _, err := io.ReadAll(conn); errors.Is(err, os.ErrDeadlineExceeded) {
			c.Error("the connection is still open")
		}
	})
}

// The test also dials faster than RequestRate allows, so it fails unless the Dialer paces its requests.
func TestRelayLimitsEachCallerAndFreesClosedConnections(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b, relay := c.member("a"), c.member("b"), c.member("relay")
		var open []net.Conn
		connect := func(from, to *testNode) {
			c.Helper()
			conn, err := from.dial(to, echoPort, viaRelay)
			c.check(err)
			open = append(open, conn)
		}
		for range MaxRelayedPerName {
			connect(a, b)
		}
		a.wantFailure(b, viaRelay, underlay.ErrRelayFull)
		connect(b, a)
		a.dialer.AddIdle(func(string) { open[0].Close() })
		connect(a, b)

		for _, conn := range open {
			conn.Close()
		}
		sleep(time.Second)
		if load, _ := relay.dialer.RelayLoad(); load != 0 {
			c.Errorf("closed connections still use %d slots", load)
		}
	})
}
