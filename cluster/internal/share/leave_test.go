package share

import (
	"errors"
	"testing"
	"time"
)

func TestDrainHandsOverWhatAWriterOrReaderLacks(t *testing.T) {
	for _, isReader := range []bool{false, true} {
		withCluster(t, func(c *testCluster) {
			a, b := c.startPair()
			c.set(&b.reader, isReader)
			a.sendUnseen("a")
			c.wantErr("Drain", a.sharer.Drain(c.within(time.Minute)), nil)
			c.wantState("a", b)
			c.wantErr("write after Drain", a.shared.Send([]byte("b")), ErrClosed)
		})
	}
}

func TestDrainOfAnEqualStateNeedsNoConnection(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, _ := c.startPair()
		a.send("a")
		sleep(10 * time.Second)
		dials := c.network.Counts().Dials
		c.wantErr("Drain", a.sharer.Drain(c.within(time.Minute)), nil)
		if more := c.network.Counts().Dials - dials; more != 0 {
			c.Errorf("got %d new connections, want 0", more)
		}
	})
}

func TestLeavingNodesDoNotRelyOnEachOther(t *testing.T) {
	for _, noPackets := range []bool{false, true} {
		withCluster(t, func(c *testCluster) {
			nodes := c.start(3)
			nodes[2].isolated.Store(true)
			nodes[0].send("a")
			sleep(10 * time.Second)
			c.noPackets.Store(noPackets)
			c.wantErr("first Drain", nodes[0].sharer.Drain(c.within(5*time.Second)), nil)
			c.wantErr("second Drain", nodes[1].sharer.Drain(c.within(5*time.Second)), errUnreachable)
		})
	}
}

func TestLastNodeSavesItsState(t *testing.T) {
	for _, result := range []error{nil, errors.New("the disk is full")} {
		withCluster(t, func(c *testCluster) {
			n := c.newNode().share("a", Traits{Save: func() error { return result }})
			c.wantErr("Drain", n.sharer.Drain(c.within(time.Minute)), result)
		})
	}
}

func TestClosedStateIsHandedOverAfterALongPartition(t *testing.T) {
	withCluster(t, func(c *testCluster) {
		a, b := c.startPair()
		b.isolated.Store(true)
		a.send("a")
		a.shared.Close()
		a.state.Merge([]byte("private")) // the state must not be read after Close
		sleep(2 * giveUpTime)
		b.isolated.Store(false)
		sleep(time.Minute)
		c.wantState("a", b)
	})
}

func TestIsolatedNodeDrainsOnlyIfAPeerHadItsState(t *testing.T) {
	for lastChange, want := range map[string]error{"a": nil, "new": errUnreachable} {
		withCluster(t, func(c *testCluster) {
			a := c.newNode().share("a", Traits{})
			c.start(1)
			sleep(10 * time.Second)
			a.isolated.Store(true)
			a.send(lastChange)
			c.wantErr("Drain after the change "+lastChange, a.sharer.Drain(c.within(10*time.Second)), want)
		})
	}
}
