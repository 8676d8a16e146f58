//go:build integration

package state

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/parleytest"
)

// stored is a shared state that keeps the greatest value. A test can lock it to simulate a stuck database.
type stored struct {
	await.Mutex
	value string
}

func (s *stored) Snapshot() []byte {
	s.Lock()
	defer s.Unlock()
	return []byte(s.value)
}

func (s *stored) Merge(b []byte) error {
	s.Lock()
	defer s.Unlock()
	s.value = max(s.value, string(b))
	return nil
}

func (w *world) shareStored(n *parley.Node) (*parley.Shared, *stored) {
	state := new(stored)
	shared, err := n.Share("stored", state)
	must(w.t, err)
	return shared, state
}

func TestStuckStateDoesNotBlockOtherStatesOrRevocations(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		nodes := w.startAll(2)
		shared, _ := w.shareStored(nodes[0].Node)
		_, stuck := w.shareStored(nodes[1].Node)
		time.Sleep(5 * time.Second)
		stuck.Lock()
		defer stuck.Unlock()
		must(t, shared.Send([]byte("1")))
		time.Sleep(5 * time.Second)

		must(t, nodes[0].flags.Set("k", "sent"))
		w.within(100*time.Millisecond, "a change of another state arrives", have(nodes, "k", "sent"))
		signed, err := w.authority.SignRevoked([]byte("node:stolen"))
		must(t, err)
		results, err := nodes[0].Cluster.PublishRevocations(w.timeout(time.Second), signed)
		must(t, err)
		must(t, results["n1"])

		w.Cut("n1")
		w.Converge()
		must(t, nodes[0].flags.Set("k", "missed"))
		w.Heal()
		w.Converge()
		w.within(5*time.Second, "another state is repaired", have(nodes, "k", "missed"))

		err = nodes[1].Shutdown(w.timeout(5 * time.Second))
		if err == nil || !w.hasLogged("stored has not been handed over")() {
			t.Errorf("Shutdown returned %v, want an error and a log line about the stuck state", err)
		}
	})
}

// Changes queue up behind a slow link to one peer, and behind the blocked Merge of another.
func TestQueuesAreWithinTheBudgetAndSlowPeersCatchUp(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const budget = 16 << 20
		nodes, states := make(map[string]*parley.Node), make(map[string]*stored)
		var shared *parley.Shared
		for _, name := range []string{"quick", "far", "stuck", "writer"} {
			cfg := parley.Config{Name: name, Logger: slog.New(slog.NewTextHandler(w.log, nil))}
			cfg.Mail.MemoryBytes = budget
			nodes[name] = w.Start(cfg)
			shared, states[name] = w.shareStored(nodes[name])
		}
		time.Sleep(5 * time.Second)
		w.SetLink("writer", "far", parleytest.Link{Rate: 2e6, Buffer: 100 * time.Millisecond})
		states["stuck"].Lock()
		most, last := make(map[string]int), ""
		for i := range 200 {
			last = fmt.Sprintf("%0100000d", i)
			must(t, shared.Send([]byte(last)))
			time.Sleep(10 * time.Millisecond)
			for name, n := range nodes {
				most[name] = max(most[name], friend.Of(n.Mail).Budget().Used())
			}
		}
		states["stuck"].Unlock()
		for _, name := range []string{"writer", "stuck"} {
			if most[name] < budget/4 || most[name] > budget*6/10 || nodes[name].Cluster.Stats().Shared.Dropped == 0 {
				t.Errorf("%s used up to %d bytes; want 25%% to 60%% of the budget, and counted drops", name, most[name])
			}
		}
		hasLast := func(name string) func() bool { return func() bool { return string(states[name].Snapshot()) == last } }
		w.within(100*time.Millisecond, "the quick peer has the last change", hasLast("quick"))
		w.within(30*time.Second, "the far one", hasLast("far"))
		w.within(10*time.Second, "the stuck one", hasLast("stuck"))
		if !w.hasLogged("too slowly")() || !w.hasLogged("arrive faster")() {
			t.Error("changes were dropped without a warning")
		}
		time.Sleep(time.Minute)
		for name, n := range nodes {
			if used := friend.Of(n.Mail).Budget().Used(); used != 0 {
				t.Errorf("%s still uses %d bytes", name, used)
			}
		}
	})
}

func TestLimitsReportTheLargestState(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		n := w.start("a")
		uses := func(want int64) func() bool {
			return func() bool {
				return slices.ContainsFunc(n.Limits(), func(l meter.Limit) bool { return l.Name == "state_bytes" && l.Used == want })
			}
		}
		must(t, n.flags.Set("k", "v"))
		w.within(0, "the map counts", uses(14+1+3))
		shared, _ := w.shareStored(n.Node)
		must(t, shared.Send(make([]byte, 1000)))
		w.within(15*time.Second, "a custom state counts", uses(1000))
	})
}
