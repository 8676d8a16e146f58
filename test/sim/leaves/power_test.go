//go:build integration

package leaves

import (
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
)

func savePower(cfg *parley.Config) {
	cfg.Cluster.Leaf = cluster.LeafAlways
	cfg.Cluster.SavePower = true
}

// bytesPerSecond measures a node's traffic in both directions over span, excluding IP, TCP and UDP headers.
func (n *node) bytesPerSecond(span time.Duration) int {
	before := n.process.Host().Traffic()
	time.Sleep(span)
	after := n.process.Host().Traffic()
	return (after.Sent + after.Received - before.Sent - before.Received) / int(span.Seconds())
}

func TestLeafThatSavesPowerIsQuietAndReached(t *testing.T) {
	for profile, failedAfter := range map[cluster.Profile]time.Duration{cluster.LAN: 64 * time.Second, cluster.WAN: 77 * time.Second} {
		t.Run(string(profile), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				withProfile := func(cfg *parley.Config) { cfg.Cluster.Profile = profile }
				homes := []*node{w.member("a", withProfile), w.member("b", withProfile)}
				leaf := w.leaf("leaf", withProfile, savePower)
				time.Sleep(time.Minute)
				if rate := leaf.bytesPerSecond(2 * time.Minute); rate > 8 {
					t.Errorf("got %d bytes per second, want at most 8", rate)
				}
				if took := timed(func() { must(t, homes[0].Mail.Send(t.Context(), "leaf", "hello", nil)) }); took > 10*leafTrip {
					t.Errorf("a message took %v, want at most 10 round trips", took)
				}
				time.Sleep(90 * time.Second) // let the idle connection close
				heal := w.cut(leaf)
				w.within(failedAfter, "listed as failed", func() bool { return list(homes, []*node{leaf}, cluster.Failed) })
				time.Sleep(time.Minute)
				before := leaf.Cluster.Stats().RejoinAttempts
				time.Sleep(time.Minute)
				if attempts := leaf.Cluster.Stats().RejoinAttempts - before; attempts > 4 {
					t.Errorf("got %d join attempts in a minute without a network, want at most 4", attempts)
				}
				heal()
				w.within(30*time.Second, "back", func() bool { return list(homes, []*node{leaf}, cluster.Alive) })
			})
		})
	}
}

func TestLeafThatSavesPowerLeavesAFrozenHome(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(3)
		leaf := w.leaf("leaf", savePower)
		time.Sleep(49 * time.Second) // just after a heartbeat
		homes := leaf.Cluster.Reach().Homes
		frozen, other := w.named(homes[0]), w.named(homes[1])
		go frozen.process.Stall(time.Minute)
		if took := timed(func() { must(t, other.Mail.Send(t.Context(), "leaf", "hello", nil)) }); took > 10*leafTrip {
			t.Errorf("a message took %v, want at most 10 round trips", took)
		}
		w.until("the other home notices", func() bool { return list([]*node{other}, []*node{frozen}, cluster.Failed) })
		w.within(12*time.Second, "the home is given up", func() bool { return !slices.Contains(leaf.Cluster.Reach().Homes, frozen.Name()) })
		w.until("it is replaced", func() bool { return len(leaf.Cluster.Reach().Homes) == 2 })
	})
}

func TestLeafThatSavesPowerFollowsItsHost(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		home := w.member("home")
		leaf := w.leaf("leaf", savePower)
		time.Sleep(49 * time.Second) // just after a heartbeat
		leaf.process.Move(w.newAddress(true))
		w.within(3*time.Second, "reached at the new address", func() bool { return home.Mail.Send(t.Context(), "leaf", "hello", nil) == nil })
	})
}
