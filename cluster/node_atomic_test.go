package cluster

import (
	"errors"
	"runtime"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// These tests cover the changes that span parts in this package, and that are atomic because they hold the roster's lock.

// duringChanges calls check from inside every later change of n's roster, after the node's own subscribers.
func duringChanges(t *testing.T, n *Node, check func(roster.Change)) {
	n.roster.Lock()
	defer n.roster.Unlock()
	n.roster.Changes.Subscribe(func(c roster.Change) {
		if n.roster.TryRLock() {
			n.roster.RUnlock()
			t.Errorf("the change of %s was published without the lock", c.Record.Name)
		}
		check(c)
	})
}

// A node that was alone may have missed the revocation of its first peer. Readers of events take no lock, so the gate must
// be closed before the event is queued.
func TestFirstPeerAndClosingTheGateAreAtomic(t *testing.T) {
	w := newPKI(t)
	a, b := w.start(t, "a"), w.start(t, "b")
	testwait.For(t, "the gate of a node without peers is open", a.gate.IsOpen)
	sub, unsubscribe := a.events.subscribe()
	defer unsubscribe()

	sub.mu.Lock() // stops the change just before it queues its event
	defer sub.mu.Unlock()
	must(t, b.RetryJoin(a.Addr()))
	testwait.For(t, "the gate closes", func() bool { return !a.gate.IsOpen() })
}

func TestChangeAndItsEventAreAtomic(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a, b := start(t, "a"), start(t, "b")
		sub, unsubscribe := a.events.subscribe()
		defer unsubscribe()
		changes := 0
		duringChanges(t, a, func(c roster.Change) {
			changes++
			if len(sub.queue) != changes || sub.queue[changes-1].record != c.After {
				t.Errorf("change %d is visible, but %d events are queued", changes, len(sub.queue))
			}
		})
		join(t, b, a)
		must(t, b.Leave(t.Context()))
		waitStatus(t, a, "b", Left)
		if changes < 2 {
			t.Errorf("got %d changes, want a join and a leave", changes)
		}
	})
}

// Otherwise, the node could still dial a member that it no longer lists.
func TestForgettingAMemberAndItsAddressIsAtomic(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "a", "b", "c")
		a := nodes[0]
		must(t, nodes[1].Leave(t.Context()))
		waitStatus(t, a, "b", Left)
		hidden := 0
		duringChanges(t, a, func(c roster.Change) {
			if c.Record.Forgotten {
				hidden++
				if addrs := a.contacts.absent.peers["b"].Addrs; len(addrs) > 0 {
					t.Errorf("b is forgotten, but the node still expects it at %v", addrs)
				}
			}
		})
		if _, err := a.Forget("b", "c"); !errors.Is(err, ErrAlive) || hidden != 0 {
			t.Errorf("with a live member: got %v and %d changes, want ErrAlive and none", err, hidden)
		}
		if _, err := a.Forget("b"); err != nil || hidden != 1 {
			t.Errorf("got %v and %d changes, want one change", err, hidden)
		}
	})
}

// A change that has passed its check for a stopping node finishes first, so it cannot follow the goodbye.
func TestStoppingAndTheLastChangeAreAtomic(t *testing.T) {
	n := start(t, "a")
	closed := make(chan error)
	must(t, n.publisher.Update("wait", func() error {
		go func() { closed <- n.Close() }()
		for range 1000 {
			runtime.Gosched()
		}
		if n.stopping() {
			t.Error("the node stopped during a change")
		}
		return nil
	}))
	must(t, <-closed)
}
