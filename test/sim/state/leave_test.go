//go:build integration

package state

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// slowLink needs 7 s to carry the 200 keys that fill writes.
var slowLink = parleytest.Link{RoundTrip: 120 * time.Millisecond, Rate: 250_000, Buffer: 200 * time.Millisecond}

const filled = 200

func (w *world) fill(n node) {
	for i := range filled {
		must(w.t, n.flags.Set(fmt.Sprint("key", i), strings.Repeat("x", 1000)))
	}
}

func (w *world) wantKeys(n node, want int) {
	w.t.Helper()
	if got := len(n.all()); got != want {
		w.t.Errorf("%s has %d keys, want %d", n.Name(), got, want)
	}
}

// defaultGrace is the default shutdown timeout of parley.Config.
const defaultGrace = 8 * time.Second

func (w *world) stopTogether(nodes ...node) { w.stopTogetherWithin(2*time.Minute, nodes...) }

func (w *world) stopTogetherWithin(limit time.Duration, nodes ...node) {
	var stops sync.WaitGroup
	ctx := w.timeout(limit)
	for _, n := range nodes {
		stops.Go(func() {
			if err := n.Shutdown(ctx); err != nil {
				w.t.Errorf("stop %s: %v", n.Name(), err)
			}
		})
	}
	stops.Wait()
}

// No node waits for Synced, and each one writes just before it shuts down.
func TestReplacingAllNodesInTurnLosesNoKey(t *testing.T) {
	for name, link := range map[string]parleytest.Link{"near": {RoundTrip: time.Millisecond}, "slow": slowLink} {
		for _, size := range []int{1, 3} {
			t.Run(fmt.Sprint(size, " ", name), func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					nodes := w.startAll(size)
					w.fill(nodes[0])
					time.Sleep(10 * time.Second)
					w.SetLinks(link)
					for i := range 2 * size {
						old := nodes[0]
						nodes = append(nodes[1:], w.start(fmt.Sprint("new", i)))
						must(t, old.flags.Set(old.Name(), "last"))
						w.stopTogether(old)
					}
					time.Sleep(30 * time.Second)
					for _, n := range nodes {
						w.wantKeys(n, filled+2*size)
						if !n.flags.CaughtUp() {
							t.Errorf("%s: CaughtUp() = false, want true", n.Name())
						}
					}
				})
			})
		}
	}
}

func TestNodesThatLeaveTogetherDoNotRelyOnEachOther(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		old := w.startAll(2)
		w.fill(old[0])
		time.Sleep(10 * time.Second)
		w.SetLinks(slowLink)
		next := w.start("next")
		w.stopTogether(old...)
		w.wantKeys(next, filled)
	})
}

func TestSuccessorGetsAStateOnce(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		old := w.start("old")
		w.fill(old)
		w.SetLinks(slowLink)
		next := w.start("next")
		before := w.Traffic()
		w.stopTogether(old)
		w.wantKeys(next, filled)
		if sent := w.Traffic() - before; sent > 1200*filled {
			t.Errorf("the handover took %d bytes, want about one copy of the map", sent)
		}
	})
}

func TestShutdownReportsHandoverTimeout(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		old := w.start("old")
		w.fill(old)
		w.SetLinks(slowLink)
		next := w.start("next")
		err := old.Shutdown(w.timeout(4 * time.Second))
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "flags, so it may be lost: next was still fetching it") {
			t.Errorf("Shutdown returned %v, want a timeout that reports the unfinished handover", err)
		}
		must(t, next.flags.Synced(w.timeout(time.Minute)))
		if next.flags.CaughtUp() {
			t.Errorf("CaughtUp() = true with only %d keys, want false", len(next.all()))
		}
	})
}

func TestCancelledHandlerDoesNotHideLostState(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		endless := unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		old := node{Node: w.Start(parley.Config{Name: "old", Handler: endless})}
		var err error
		old.flags, err = parley.ShareMap[string](old.Node, "flags")
		must(t, err)
		w.fill(old)
		w.SetLinks(slowLink)
		next := w.start("next")
		go func() { _ = next.Mail.Send(t.Context(), "old", "work", nil) }()
		time.Sleep(2 * time.Second)
		err = old.Shutdown(w.timeout(3 * time.Second))
		if cut, ok := errors.AsType[*parley.ShutdownError](err); !ok || !cut.Lost {
			t.Errorf("Shutdown returned %#v, want a ShutdownError with Lost set", err)
		}
	})
}

func TestPartitionedShutdownFailsOnlyWithUnsentChanges(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(3)
		must(t, nodes[0].flags.Set("k", "known"))
		time.Sleep(10 * time.Second)
		w.Cut("n0")
		must(t, nodes[0].Shutdown(t.Context()))
		w.within(0, "the warning is logged", w.hasLogged("no writer responds, but one had the complete state"))

		w.Cut("n1")
		must(t, nodes[1].flags.Set("k", "news"))
		if err := nodes[1].Shutdown(t.Context()); err == nil || !strings.Contains(err.Error(), "flags, so it may be lost") {
			t.Errorf("Shutdown returned %v, want an error that the state may be lost", err)
		}
	})
}

func TestShutdownOfAllNodesIsFastAndWarns(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(6)
		w.SetLinks(parleytest.Link{RoundTrip: 20 * time.Millisecond})
		must(t, nodes[0].flags.Set("k", "v"))
		time.Sleep(time.Second)
		begun := time.Now()
		w.stopTogether(nodes...)
		if took := time.Since(begun); took > 3*time.Second || !w.hasLogged("a shared state may be lost when this node")() {
			t.Errorf("shutdown took %v, want at most 3 s and a logged warning", took)
		}
	})
}

func TestClosedMapIsHandedOver(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		old := w.start("old")
		w.fill(old)
		w.SetLinks(slowLink)
		next := w.start("next")
		must(t, old.flags.Close()) // as a deferred Close would
		w.stopTogether(old)
		w.wantKeys(next, filled)
	})
}

func TestCloseOfTheLastCopyWarns(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		n := w.start("alone")
		must(t, n.flags.Set("k", "v"))
		must(t, n.flags.Close())
		w.within(time.Second, "the warning is logged", w.hasLogged("may be lost when this node"))
	})
}

func (w *world) shareMany(n node, count int) (all []*parley.Map[string]) {
	for i := range count {
		m, err := parley.ShareMap[string](n.Node, fmt.Sprint("m", i))
		must(w.t, err)
		all = append(all, m)
	}
	return all
}

// The handovers are queued, and gossip has not yet announced all of the successor's maps.
func TestTwoNodesHandManyMapsOver(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const count = 100
		old := w.startAll(2)
		w.shareMany(old[1], count)
		for _, m := range w.shareMany(old[0], count) {
			must(t, m.Set("k", strings.Repeat("x", 5000)))
		}
		time.Sleep(10 * time.Second)
		w.SetLinks(slowLink)
		copies := w.shareMany(w.start("next"), count)
		w.stopTogether(old...)
		if lost := slices.DeleteFunc(copies, func(m *parley.Map[string]) bool { return m.Len() == 1 }); len(lost) > 0 {
			t.Errorf("%d maps were lost, want none", len(lost))
		}
	})
}

func TestManyDistantNodesHandOverToRemainingNode(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(20)
		must(t, nodes[0].flags.Set("k", "v"))
		w.SetLinks(parleytest.Link{RoundTrip: 120 * time.Millisecond})
		time.Sleep(5 * time.Second)
		w.stopTogetherWithin(4*time.Second, nodes[1:]...)
	})
}

func TestFrozenPeersDoNotHideALiveOne(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(10)
		w.Cut("n0", "n1")
		must(t, nodes[0].flags.Set("k", "v"))
		w.stopTogetherWithin(defaultGrace, nodes[0])
		w.wantKeys(nodes[1], 1)
	})
}

func TestNodeWithoutChangesStopsQuicklyWhileMapIsBusy(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(3)
		w.fill(nodes[0])
		time.Sleep(5 * time.Second)
		w.SetLinks(slowLink)
		w.keepBusy(func(i int) { _ = nodes[0].flags.Set("busy", fmt.Sprint(i)) })
		time.Sleep(5 * time.Second)
		w.stopTogetherWithin(2*time.Second, nodes[1])

		sent := w.trafficOf(func() {
			must(t, nodes[2].flags.Close())
			w.stopTogether(nodes[2])
		})
		if sent > 1000*filled/4 {
			t.Errorf("the handover of a closed map took %d bytes, want less than a quarter of the map", sent)
		}

		joiner := w.start("joiner")
		w.within(time.Minute, "the joiner has some keys", func() bool { return joiner.flags.Len() > 1 })
		w.stopTogetherWithin(4*time.Second, joiner)
	})
}

func TestHandoverDoesNotRelyOnCrashedWriter(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(3)
		w.SetLink("n0", "n2", slowLink)
		w.SetLink("n1", "n2", slowLink)
		w.fill(nodes[0])
		time.Sleep(time.Second)
		w.Kill("n0")
		if err := nodes[1].Shutdown(w.timeout(3 * time.Second)); err == nil {
			t.Errorf("Shutdown returned nil with %d of %d keys left, want an error", nodes[2].flags.Len(), filled)
		}
	})
}

func TestShutdownHandsOverWhatCloseCouldNot(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		w.Cut("n0")
		w.fill(nodes[0])
		must(t, nodes[0].flags.Close())
		time.Sleep(time.Minute)
		w.Heal()
		w.Converge()
		w.stopTogether(nodes[0])
		w.wantKeys(nodes[1], filled)
	})
}

// Neither gossip nor a response from the successor arrives in the first two seconds of the shutdown.
func TestSuccessorThatIsNotKnownYetGetsTimeToAnswer(t *testing.T) {
	for limit, suffices := range map[time.Duration]bool{2 * time.Second: false, defaultGrace: true} {
		t.Run(limit.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				old, next := w.start("old"), w.bare("next")
				must(t, old.flags.Set("k", "v"))
				w.Cut("next")
				defer time.AfterFunc(2*time.Second, w.Heal).Stop()
				copied, err := parley.ShareMap[string](next, "flags")
				must(t, err)
				err = old.Shutdown(w.timeout(limit))
				if suffices && (err != nil || copied.Len() != 1 || w.hasLogged("may be lost when this node")()) {
					t.Errorf("the successor has %d keys and Shutdown returned %v, want 1 key, no error and no warning", copied.Len(), err)
				}
				if !suffices && !strings.Contains(fmt.Sprint(err), "may be lost: next has not responded") {
					t.Errorf("Shutdown returned %v, want an error that next has not responded", err)
				}
			})
		})
	}
}

func TestLastWriterStopsDespiteFrozenNodeWithoutState(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		last := w.start("last")
		w.bare("frozen")
		must(t, last.flags.Set("k", "v"))
		w.Cut("frozen")
		w.stopTogetherWithin(defaultGrace, last)
		w.within(0, "the warning is logged", w.hasLogged("may be lost when this node"))
	})
}

func TestLastWriterStopsQuicklyIfPeerSharesNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		last := w.start("last")
		w.bare("other")
		must(t, last.flags.Set("k", "v"))
		w.stopTogetherWithin(2*time.Second, last)
	})
}

func TestStoredMapAllowsShortShutdownDespiteFrozenNode(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.bare("frozen")
		last := w.openFlags(w.bareWithDisk("last"), parley.MapOptions{})
		must(t, last.flags.Set("k", "v"))
		w.Cut("frozen")
		w.stopTogetherWithin(4*time.Second, last)
		w.within(0, "the warning is logged", w.hasLogged("keep this node's data directory"))
	})
}

func TestEachClosedCopyIsHandedOverWhenAWriterReturns(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		w.Cut("n0")
		must(t, nodes[0].flags.Set("first", "v"))
		must(t, nodes[0].flags.Close())
		again := w.openFlags(nodes[0].Node, parley.MapOptions{})
		must(t, again.flags.Set("second", "v"))
		must(t, again.flags.Close())
		time.Sleep(time.Minute)
		w.Heal()
		w.within(time.Minute, "both keys arrive", func() bool { return nodes[1].flags.Len() == 2 })
	})
}

func TestCopyThatWasClosedLongAgoSyncsNoJoiner(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		w.Cut("n0")
		must(t, nodes[0].flags.Set("k", "v"))
		must(t, nodes[0].flags.Close())
		w.fill(nodes[1])
		time.Sleep(time.Minute)
		w.Heal()
		w.CutLink("n0", "n1")
		bare := w.bare("joiner")
		w.SetLink("n1", "joiner", slowLink)
		joiner := w.openFlags(bare, parley.MapOptions{})
		time.Sleep(2 * time.Second)
		w.stopTogether(nodes[0])
		must(t, joiner.flags.Synced(w.timeout(time.Minute)))
		w.wantKeys(joiner, filled+1)
	})
}
