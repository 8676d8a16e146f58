//go:build integration

package leaves

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// agrees fails the test unless viewer and server list the same nodes as down, with the same times.
func (w *world) agrees(viewer, server *node) {
	w.t.Helper()
	must(w.t, friend.Of(viewer.Cluster).AwaitTracked(w.t.Context(), ""))
	down := func(n *node) []cluster.Member {
		return slices.DeleteFunc(n.Cluster.Members(), func(m cluster.Member) bool { return m.Status == cluster.Alive })
	}
	same := func(a, b cluster.Member) bool {
		return a.Name == b.Name && a.Status == b.Status && a.Since.Sub(b.Since).Abs() < 10*time.Second
	}
	if got, want := down(viewer), down(server); !slices.EqualFunc(got, want, same) {
		w.t.Errorf("%s lists %d nodes as down, and %s lists %d", viewer.Name(), len(got), server.Name(), len(want))
		for _, m := range slices.Concat(got, want) {
			w.t.Log(m.Name, m.Status, time.Since(m.Since))
		}
	}
}

// takeDown adds a leaf and a member that leave, and a leaf and a member that crash.
func (w *world) takeDown() {
	nodes := []*node{w.leaf("left-leaf"), w.member("left-member", noHome), w.leaf("dead-leaf"), w.member("dead-member", noHome)}
	w.subscribe(nodes[2], "commands")
	time.Sleep(10 * time.Second)
	for _, n := range nodes[:2] {
		must(w.t, n.Shutdown(w.t.Context()))
	}
	for _, n := range nodes[2:] {
		n.process.Kill()
	}
}

func TestAllNodesAgreeOnWhoIsDown(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		hubs := w.members(2)
		running, away := w.leaf("running"), w.leaf("away", trackAll)
		w.takeDown()
		time.Sleep(time.Minute)
		late := w.leaf("late")
		time.Sleep(10 * time.Second)
		heal := w.cut(away)
		time.Sleep(5 * time.Minute)
		late.process.Kill()
		time.Sleep(15 * time.Minute)
		heal()
		time.Sleep(time.Minute)

		contexts := []*node{w.start("office", false, command), w.start("laptop", true, command, forcedLeaf)}
		for _, n := range contexts {
			if r := w.publish(n, "commands", ""); !slices.Equal(r.Down, []string{"dead-leaf"}) || !r.Complete() {
				t.Errorf("the receipt of %s is %+v, want dead-leaf down", n.Name(), r)
			}
			if err := n.Mail.Send(t.Context(), "late", "", nil); !errors.Is(err, cluster.ErrFailed) {
				t.Errorf("a send from %s: %v, want ErrFailed", n.Name(), err)
			}
		}
		for _, n := range append(contexts, running, away, w.leaf("new", trackAll)) {
			w.agrees(n, hubs[0])
		}
	})
}

func TestLeavesForgetWhatTheirHomesForget(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hubs := w.members(2)
		running, away := w.leaf("running", trackAll), w.leaf("away", trackAll)
		sleeper := w.leaf("sleeper")
		w.takeDown()
		wake := w.cut(sleeper)
		time.Sleep(time.Minute)
		heal := w.cut(away)
		time.Sleep(time.Minute)
		for _, hub := range hubs {
			_, err := hub.Cluster.Forget("left-leaf", "left-member", "dead-leaf", "dead-member", "sleeper")
			must(t, err)
		}
		time.Sleep(time.Second)
		w.agrees(running, hubs[0])
		heal()
		time.Sleep(time.Minute)
		for _, n := range []*node{away, w.leaf("new"), w.start("office", false, command)} {
			w.agrees(n, hubs[0])
		}

		wake()
		w.until("a forgotten leaf is listed again", func() bool { return list([]*node{running, away}, []*node{sleeper}, cluster.Alive) })
	})
}

func forcedLeaf(cfg *parley.Config) { cfg.Cluster.Leaf = cluster.LeafAlways }

func TestContextLearnsOfTheLastLeafLongAfterItsFailure(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub := w.member("hub")
		w.leaf("only").process.Kill()
		time.Sleep(time.Hour)
		w.agrees(w.start("office", false, command), hub)
	})
}
