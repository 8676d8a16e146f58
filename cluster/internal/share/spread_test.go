package share

import (
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

func TestChangeReachesEachNodeOnceAndLeavesNothingBehind(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.noPackets.Store(true)
		nodes := c.start(2*fanout + 1)
		nodes[0].send("a")
		sleep(time.Second)
		c.wantState("a", nodes...)
		if links := nodes[0].sharer.Stats().Links; links != fanout {
			c.Errorf("the origin has %d links, want %d", links, fanout)
		}
		sleep(idleTime)
		for _, n := range nodes {
			if f := n.sharer.Stats(); f.Sent+f.Received != 1 || f.Links != 0 || f.QueuedBytes != 0 || f.Dropped != 0 {
				c.Errorf("%s: got %+v, want one change and no links, queued bytes or drops", n.id.Name, f)
			}
		}
	})
}

func TestChangeIsRoutedAroundAnUnreachableForwarder(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.noPackets.Store(true)
		nodes := c.start(2*fanout + 1)
		nodes[1].isolated.Store(true)
		nodes[0].send("a")
		sleep(time.Second)
		c.wantState("a", nodes[2:]...)
	})
}

func TestLeafUploadsAChangeOnce(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.noPackets.Store(true)
		nodes := c.start(4)
		leaf := nodes[1]
		c.set(&leaf.leaf, true)
		leaf.send("a")
		sleep(time.Second)
		c.wantState("a", nodes...)
		if f := leaf.sharer.Stats(); f.Links != 1 || f.Received != 0 {
			c.Errorf("got %+v, want one link and no echo of the change", f)
		}
	})
}

func TestLargeChangeDelaysNoOtherState(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.noPackets.Store(true)
		a, b := c.startPair()
		var received wordSet
		other, _ := a.sharer.Add("other", new(wordSet), Traits{})
		b.sharer.Add("other", &received, Traits{})
		sleep(time.Second)
		c.throttle(b, 400_000)
		large := longWord(0, 1<<20)
		a.send(large)
		c.wantErr("send", other.Send([]byte("small")), nil)
		if a.sharer.Flush(c.within(5*time.Second)) || string(received.Snapshot()) != "small" {
			c.Error("the small change did not overtake the large one")
		}
		a.sharer.Flush(c.within(time.Minute))
		synctest.Wait()
		c.wantState(large, b)
	})
}

func TestQueuedValueIsReplacedByANewerOne(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		c.noPackets.Store(true)
		// The first byte of a change is its key, and the second is its version.
		traits := Traits{Identify: func(b []byte) (string, uint64, bool) { return string(b[:1]), uint64(b[1]), true }}
		a, b := c.newNode().share("", traits), c.newNode().share("", traits)
		sleep(time.Second)
		c.network.Add(simnet.Fault{Latency: 100 * time.Millisecond, Hits: func(_, _ netip.Addr) bool { return true }})
		for _, change := range []string{"a1", "b2", "a2", "b1", "a3"} { // all wait for the dial
			a.send(change)
		}
		sleep(time.Second)
		c.wantState("a3 b1 b2", b)
		if queued := a.sharer.Stats().QueuedBytes; queued != 0 {
			c.Errorf("%d bytes are still accounted for", queued)
		}
	})
}

func TestOverloadDropsChangesWhichAreFetchedLater(t *testing.T) {
	for name, overload := range map[string]func(c *testCluster, receiver *testNode) (end func()){
		"slow link": func(c *testCluster, receiver *testNode) func() { return c.throttle(receiver, 100_000) },
		"slow merge": func(_ *testCluster, receiver *testNode) func() {
			receiver.state.blocked.Lock()
			return receiver.state.blocked.Unlock
		},
	} {
		withCluster(t, func(c *testCluster) {
			const limit = 256 << 10
			a, b := c.newNode(), c.newNode()
			for _, n := range []*testNode{a, b} {
				n.sharer.UseBudget(budget.New(limit))
				n.share("", Traits{})
			}
			sleep(time.Second)
			end := overload(c, b)
			for i := range 2 * limit / batchSize {
				a.send(longWord(i, batchSize))
				sleep(10 * time.Millisecond)
			}
			if from, to := a.sharer.Stats(), b.sharer.Stats(); from.QueuedBytes > limit || from.Dropped+to.Dropped == 0 {
				c.Errorf("%s: got sender %+v and receiver %+v, want a bounded queue and some drops", name, from, to)
			}
			end()
			sleep(15 * time.Second)
			c.wantState(string(a.state.Snapshot()), b)
		})
	}
}

func TestRejectedWritesAreNotSent(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, _ := c.startPair()
		c.wantErr("invalid change", a.shared.Send([]byte("invalid")), errInvalidWord)
		if err := a.shared.Send(make([]byte, MaxState+1)); !errors.As(err, new(*codec.LimitError)) {
			c.Errorf("oversized change: got %v, want a LimitError", err)
		}
		c.set(&a.reader, true)
		c.wantErr("reader", a.shared.Send([]byte("a")), ErrMayNotWrite)
		a.shared.Close()
		c.wantErr("closed state", a.shared.Send([]byte("a")), ErrClosed)
		if sent := a.sharer.Stats().Sent; sent != 0 {
			c.Errorf("%d changes were sent, want 0", sent)
		}
	})
}
