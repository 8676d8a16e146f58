//go:build integration

package state

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

// prepare starts a node and shares the map without joining, as a service does.
func (w *world) prepare(name string) node {
	started, err := parley.Start(w.Config(parley.Config{Name: name, IgnoreSignals: true}))
	must(w.t, err)
	w.t.Cleanup(func() { _ = started.Close() })
	n := node{Node: started}
	n.flags, err = parley.ShareMap[string](started, "flags")
	must(w.t, err)
	return n
}

func TestJoinersHaveEverythingWhenSyncedReturns(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		first := w.start("first")
		must(t, first.flags.Synced(t.Context()))
		for i := range 1000 {
			must(t, first.flags.Set(fmt.Sprint(i), "x"))
		}
		w.SetLinks(parleytest.Link{RoundTrip: 50 * time.Millisecond})
		var wg sync.WaitGroup
		for i := range 20 { // the joiners meet each other before any of them has the keys
			n := w.prepare(fmt.Sprint("n", i))
			wg.Go(func() {
				if err := n.Join(t.Context()); err != nil {
					t.Error(err)
				}
			})
			wg.Go(func() {
				if err := n.flags.Synced(t.Context()); err != nil || len(n.all()) != 1000 {
					t.Errorf("%s has %d keys and Synced returned %v, want 1000 and no error", n.Name(), len(n.all()), err)
				}
			})
		}
		wg.Wait()
	})
}

func TestSyncedLooksBeyondASeedThatIsJoiningItself(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		first := w.start("first")
		must(t, first.flags.Set("k", "v"))
		middle, last := w.prepare("middle"), w.prepare("last")
		w.Cut("first")
		var wg sync.WaitGroup
		wg.Go(func() { middle.joinAndSync(t, first) })
		wg.Go(func() { last.joinAndSync(t, middle) })
		time.Sleep(3 * time.Second)
		w.Heal()
		wg.Wait()
	})
}

// joinAndSync joins through one seed and checks that the node then gets the key k.
func (n node) joinAndSync(t *testing.T, seed node) {
	err := n.Cluster.JoinWait(t.Context(), seed.Addr())
	if err == nil {
		err = n.flags.Synced(t.Context())
	}
	if err != nil || n.all()["k"] != "v" {
		t.Errorf("%s has %v and the error %v, want k=v", n.Name(), n.all(), err)
	}
}

func TestSyncedErrorReportsWhatItWaitsFor(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		must(t, nodes[0].flags.Set("k", "v"))
		n := w.prepare("late")
		err := n.flags.Synced(w.timeout(time.Minute))
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "has not joined") {
			t.Errorf("Synced before Join returned %v, want a timeout that says the node has not joined", err)
		}
		w.Kill("n1") // n1 is still listed as alive
		must(t, n.Join(t.Context()))
		must(t, n.flags.Synced(w.timeout(time.Second)))
		if n.all()["k"] != "v" {
			t.Errorf("got %v, want k=v", n.all())
		}
	})
}

func TestSyncCompletesOverLowBandwidthLink(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		first := w.start("first")
		for i := range 2000 {
			must(t, first.flags.Set(fmt.Sprint(i), strings.Repeat("x", 1000)))
		}
		w.SetLinks(parleytest.Link{RoundTrip: 600 * time.Millisecond, Rate: 250_000, Buffer: time.Second})
		far := w.prepare("far")
		must(t, far.Join(t.Context()))
		before := w.Traffic()
		must(t, far.flags.Synced(w.timeout(90*time.Second))) // the transfer alone takes 66 s
		if got, bytes := len(far.all()), w.Traffic()-before; got != 2000 || bytes > 2_300_000 {
			t.Errorf("got %d keys after %d bytes, want 2000 keys after at most 2.3 MB", got, bytes)
		}
	})
}

func TestJoinersInitialKeysSpread(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(6)
		n := w.prepare("late")
		must(t, n.flags.Set("own", "1"))
		must(t, n.Join(t.Context()))
		w.within(5*time.Second, "all have the joiner's key", have(nodes, "own", "1"))
	})
}

func TestShortLivedWriterLosesNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(3)
		n := w.prepare("job")
		must(t, n.flags.Set("before", "1"))
		must(t, n.Join(t.Context()))
		must(t, n.flags.Set("after", "1"))
		must(t, n.Shutdown(t.Context()))
		w.within(5*time.Second, "all have both keys", func() bool { return have(nodes, "before", "1")() && have(nodes, "after", "1")() })
	})
}

// Node a cannot reach b, so it can only catch up through c, after c has synced with both.
func TestSyncedAsksAgainWhileAWriterIsOutOfReach(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a, b, c := w.bare("a"), w.bare("b"), w.bare("c")
		w.CutLink("a", "b")
		w.SetLink("b", "c", parleytest.Link{RoundTrip: 50 * time.Millisecond, Rate: 1_000_000, Buffer: 100 * time.Millisecond})
		var atA words
		large := strings.Repeat("x", 2<<20)
		w.shareWords(b, new(words), large)
		time.Sleep(2 * time.Second)
		shared := w.shareWords(a, &atA, "")
		w.shareWords(c, new(words), "")
		time.Sleep(2 * time.Second)
		must(t, shared.Synced(w.timeout(2*time.Minute)))
		if !atA.is(large)() {
			t.Errorf("a has %d bytes, want b's whole state", len(atA.Snapshot()))
		}
	})
}

func TestNodeThatWaitsForASeedStillRepairs(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		gone := w.bare("gone")
		w.Kill("gone")
		a, b := w.prepare("a"), w.prepare("b")
		var joining sync.WaitGroup
		defer joining.Wait()
		joining.Go(func() { _ = a.Cluster.JoinWait(w.timeout(time.Minute), gone.Addr()) })
		must(t, b.flags.Set("k", "v"))
		must(t, b.Cluster.JoinWait(t.Context(), a.Addr()))
		w.within(5*time.Second, "a has b's initial key", have([]node{a}, "k", "v"))

		if err := b.flags.Synced(w.timeout(time.Second)); err == nil || !strings.Contains(err.Error(), "a is still joining") {
			t.Errorf("Synced returned %v, want an error that a is still joining", err)
		}
		must(t, b.flags.Synced(w.timeout(2*time.Minute)))
	})
}

func TestSyncedWaitsForTheSeedsOfRetryJoin(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		first := w.start("first")
		must(t, first.flags.Set("k", "v"))
		wantKeys := func(want int, name string, configured bool) {
			t.Helper()
			cfg := w.BareConfig(cluster.Config{Name: name, Hidden: !configured})
			cfg.RetryJoin = nil
			if configured {
				cfg.RetryJoin = []string{first.Addr()}
			}
			n, err := cluster.Start(cfg)
			must(t, err)
			defer func() { must(t, n.Leave(t.Context())) }()
			flags, err := cluster.ShareMap[string](n, "flags")
			must(t, err)
			if !configured {
				must(t, n.RetryJoin(first.Addr()))
			}
			must(t, flags.Synced(w.timeout(time.Minute)))
			if got := maps.Collect(flags.All()); len(got) != want {
				t.Errorf("%s has %v, which is the wrong number of keys", name, got)
			}
		}
		wantKeys(1, "configured", true)
		wantKeys(1, "called", false)
	})
}

func TestJoinerWithManyStatesDoesNotFloodItsPeer(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		const count = 300
		shareAll := func(n node) (all []*parley.Map[int]) {
			for i := range count {
				m, err := parley.ShareMap[int](n.Node, fmt.Sprint("s", i))
				must(t, err)
				all = append(all, m)
			}
			return all
		}
		w.secure("")
		for _, m := range shareAll(node{Node: w.bare("first")}) {
			must(t, m.Set("k", 1))
		}
		w.SetLinks(parleytest.Link{RoundTrip: 20 * time.Millisecond})
		shareAll(node{Node: w.bare("gone")})
		joiner := w.prepareSecured("joiner")
		all := shareAll(node{Node: joiner})
		time.Sleep(10 * time.Second)
		w.Cut("gone") // the node is still listed as alive, and may block the states for only one dial
		must(t, joiner.Join(t.Context()))
		ctx := w.timeout(10 * time.Second)
		for _, m := range all {
			must(t, m.Synced(ctx))
		}
		if w.hasLogged("surplus stream")() {
			t.Error("the peer had to reject surplus streams")
		}
	})
}
