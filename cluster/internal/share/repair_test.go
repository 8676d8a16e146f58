package share

import (
	"net/netip"
	"strconv"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

func TestNodesConvergeAfterAPartitionAndThenStopFetching(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		nodes := c.start(3)
		nodes[0].isolated.Store(true)
		nodes[1].send("b")
		nodes[0].sendUnseen("a")
		sleep(10 * time.Second)
		c.wantState("a b", nodes...)

		dials := c.network.Counts().Dials
		sleep(2 * minAuditTime)
		if more := c.network.Counts().Dials - dials; more != 0 {
			c.Errorf("equal states caused %d connections", more)
		}
	})
}

func TestBusyStateFetchesOnlyAfterALoss(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b := c.startPair()
		c.noPackets.Store(true)
		a.sendUnseen("lost")
		c.network.Add(simnet.Fault{Latency: 150 * time.Millisecond, Hits: func(_, _ netip.Addr) bool { return true }})
		for i := range 200 {
			a.send(strconv.Itoa(i))
			c.noPackets.Store(false)
			sleep(100 * time.Millisecond)
		}
		_, repaired := b.state.words.Load("lost")
		if repairs := b.sharer.Stats().Repairs; !repaired || repairs != 1 {
			c.Errorf("repaired = %v after %d fetches, want one", repaired, repairs)
		}
	})
}

func TestAuditFindsAnUnsentChangeOfABusyState(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b := c.startPair()
		a.state.Merge([]byte("unsent"))
		for start := time.Now(); time.Since(start) < minAuditTime+10*time.Second; sleep(lateTime / 2) {
			a.send("busy")
		}
		c.wantState("busy unsent", b)
	})
}

func TestDigestFindsAnUnsentChangeOfAnIdleState(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b := c.startPair()
		sleep(10 * time.Second)
		a.state.Merge([]byte("unsent"))
		sleep(10 * time.Second)
		c.wantState("unsent", b)
	})
}
