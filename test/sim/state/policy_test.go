//go:build integration

package state

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
)

const adminsWrite = "node:admin* write flags\nnode:* write other\n"

func TestPolicyControlsWrites(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure(adminsWrite)
		readers := w.startAll(12)
		if err := readers[0].flags.Set("k", "mine"); !errors.Is(err, cluster.ErrMayNotWrite) || len(readers[0].all()) > 0 {
			t.Errorf("a reader's Set returned %v and left %v, want ErrMayNotWrite and an empty map", err, readers[0].all())
		}
		if err := readers[0].flags.Synced(w.timeout(time.Minute)); err == nil || !strings.Contains(err.Error(), "no live node with write access") {
			t.Errorf("Synced without a writer returned %v, want an error that says so", err)
		}

		admin := w.start("admin")
		must(t, readers[0].flags.Synced(w.timeout(5*time.Second)))
		must(t, admin.flags.Set("k", "v"))
		w.within(100*time.Millisecond, "all readers have the change", have(readers, "k", "v"))

		late := w.start("late")
		must(t, late.flags.Synced(t.Context()))
		if late.all()["k"] != "v" {
			t.Errorf("a late reader has %v, want k=v", late.all())
		}

		other, err := parley.ShareMap[int](readers[0].Node, "other")
		must(t, err)
		must(t, other.Set("k", 1))
	})
}

// Each node enforces its own policy, so a node without one cannot get its writes accepted by the others.
func TestNodeWithoutThePolicyWritesOnlyForItself(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure(adminsWrite)
		nodes := []node{w.start("admin"), w.start("reader")}
		w.policy = ""
		rogue := w.start("rogue")
		time.Sleep(5 * time.Second)
		must(t, rogue.flags.Set("k", "forged"))
		time.Sleep(time.Minute)
		if !have(nodes, "k", "")() || nodes[0].stats().Rejected == 0 {
			t.Errorf("the admin has %v and the statistics %+v, want the write rejected", nodes[0].all(), nodes[0].stats())
		}
		for _, line := range []string{"rejected a shared state", "a peer's policy does not let this node write", "has not reached any other node"} {
			if !w.hasLogged(line)() {
				t.Errorf("no log has %q", line)
			}
		}
		w.policy = adminsWrite
		late := w.start("late")
		must(t, late.flags.Synced(t.Context()))
		if len(late.all()) > 0 {
			t.Errorf("a joiner has %v, want an empty map", late.all())
		}
	})
}

// Readers forward nothing, so a change that only readers have would be lost when its writer leaves.
func TestLeavingWriterHandsOverWhatOnlyReadersHave(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure(adminsWrite)
		one, two, reader := w.start("admin1"), w.start("admin2"), w.start("reader")
		time.Sleep(10 * time.Second)
		stopRelaying(reader.Node)
		w.CutLink("admin1", "admin2")
		must(t, one.flags.Set("k", "v"))
		time.Sleep(20 * time.Second)
		if !have([]node{reader}, "k", "v")() || !have([]node{two}, "k", "")() {
			t.Fatalf("the reader has %v and the other writer %v, want the change only at the reader", reader.all(), two.all())
		}
		w.Heal()
		w.Stop("admin1")
		w.within(5*time.Second, "the other writer has the change", have([]node{two}, "k", "v"))
	})
}

func TestOnlyWriterLeavesWithoutASnapshot(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure(adminsWrite)
		admin, reader := w.start("admin"), w.start("reader")
		time.Sleep(10 * time.Second)
		must(t, admin.flags.Set("k", "v"))
		w.Stop("admin")
		if got := reader.stats().Received; got != 1 {
			t.Errorf("the reader received %d changes, want 1", got)
		}
	})
}
