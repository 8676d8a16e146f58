//go:build integration

package leaves

import (
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

// idleMembers returns three members whose state exchanges have ended.
func (w *world) idleMembers() []*node {
	members := w.members(3)
	time.Sleep(30 * time.Second)
	return members
}

// awaitProbes sleeps until just after the next probes of idleMembers, so that no probe carries the update under test.
func awaitProbes() {
	time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(1100 * time.Millisecond)))
}

func TestIdleMembersExchangeNoStates(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		members := w.idleMembers()
		must(t, members[0].Broadcast.BestEffort("news", nil)) // becomes part of every member's state
		time.Sleep(10 * time.Second)
		before := w.net.Counts().Dials
		if rate := members[0].bytesPerSecond(100 * time.Second); rate > 800 {
			t.Errorf("got %d bytes per second, want at most 800", rate)
		}
		const dialBacks = 3 * 3 * 2 // members, checks per member, connections per check
		if dials := w.net.Counts().Dials - before; dials > dialBacks {
			t.Errorf("got %d connections, want at most %d", dials, dialBacks)
		}
	})
}

func TestIdleMembersSpreadUpdatesAndDetectFailures(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const round = 250 * time.Millisecond // a gossip interval plus one polling step
		members := w.idleMembers()
		awaitProbes()
		must(t, members[0].Cluster.SetTags(map[string]string{"new": "yes"}))
		w.within(round, "the tag is known", func() bool {
			m, _ := members[1].Cluster.Member("hub0")
			return m.Tags["new"] == "yes"
		})
		time.Sleep(30 * time.Second)
		awaitProbes()
		must(t, members[0].Broadcast.BestEffort("news", nil))
		w.within(round, "the broadcast arrives", func() bool { return members[1].has("news ") && members[2].has("news ") })
		time.Sleep(30 * time.Second)
		members[2].process.Kill()
		w.within(9*time.Second, "the crash is noticed", func() bool { return list(members[:2], members[2:], cluster.Failed) })
	})
}

func TestIdleMemberGetsTheBroadcastThatItMissed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		members := w.members(3)
		missed := members[2]
		time.Sleep(30 * time.Second)

		// All transmissions happen between two probes, so only the broadcast digest can reveal the loss.
		awaitProbes()
		heal := w.net.Add(simnet.Fault{Hits: func(_, to netip.Addr) bool { return to == missed.first }, Cut: true})
		must(t, members[0].Broadcast.BestEffort("news", nil))
		must(t, members[0].Broadcast.Close()) // stops the retries
		heal()
		w.within(7*time.Second, "it arrives", func() bool { return missed.has("news ") })
		if missed.Broadcast.Stats().CaughtUp != 1 {
			t.Error("the broadcast was not fetched")
		}
	})
}

func TestIdleMemberDetectsThatTCPIsBlocked(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		deaf := w.idleMembers()[2]
		w.net.Firewall(deaf.first, func(_ uint16, udp bool) bool { return udp })
		w.within(140*time.Second, "it is a leaf", func() bool { return deaf.Cluster.Reach().Leaf })
	})
}
