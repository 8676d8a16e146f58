package leaf

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func (h *home) rehome(member string) { h.send(wire.FrameRehome, wire.Rehome(member)) }

func TestHomeThatAsksIsClosedOnceItsReplacementHasSentItsList(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.locked(func() { f.isSlow = true })
		f.home("a").rehome("d")
		f.home("b").rehome("c") // ignored, because the leaf has a surplus home
		f.wantHomes("a", "b", "d")
		f.sendList(f.home("d"), memberNames...)
		sleep(0)
		f.wantHomes("b", "d")
	})
}

func TestLeafMovesTwiceAndThenOncePerMinute(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.home("a").rehome("c")
		f.home("b").rehome("d")
		sleep(time.Minute - 1)
		f.home("c").rehome("a")
		f.wantHomes("c", "d")
		sleep(1)
		f.home("c").rehome("a")
		f.wantHomes("a", "d")
	})
}

func TestPointlessMovesAreIgnored(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.store(f.members["c"].With(roster.Failed))
		for _, member := range []string{"b", "c", "unknown"} {
			f.home("a").rehome(member)
		}
		f.wantDials()

		f.store(f.members["c"])
		f.fail(errSilent, "c")
		f.home("a").rehome("c")
		f.home("a").rehome("d") // ignored, because a move is in progress
		sleep(time.Minute)
		f.wantDials("c")
		f.wantHomes("a", "b")
	})
}

func TestFirstCandidateMayBeTheTargetOfAMove(t *testing.T) {
	run(t, func(f *fixture) {
		f.connect("b")
		f.locked(func() { f.leaf.tried["c"] = &dialState{member: f.members["c"], handshakes: 1} })
		f.home("b").rehome("c") // ignored, because c is being dialed
		f.home("b").rehome("a")
		f.wantHomes("a", "b")
	})
}

func TestMalformedFrameClosesTheConnection(t *testing.T) {
	for _, kind := range []byte{wire.FrameRehome, wire.FrameRedialWindow, wire.FrameNeighbors} {
		run(t, func(f *fixture) {
			f.connect("a")
			f.home("a").send(kind, nil)
			f.wantHomes()
		})
	}
}

func TestRedialWindowDelaysOnlyWhileAnotherHomeResponds(t *testing.T) {
	runOnline(t, func(f *fixture) {
		f.home("b").send(wire.FrameRedialWindow, wire.RedialWindow(time.Minute))
		f.want("window", f.leaf.Conns.RedialWindow(), 30*time.Second)
		f.home("b").hangUp()
		var delay time.Duration
		f.locked(func() { delay = time.Until(f.leaf.redialAt) })
		f.want("the delay is within the window", delay >= 0 && delay < 30*time.Second, true)
		sleep(delay - 1)
		f.wantHomes("a")
		sleep(1)
		f.wantHomes("a", "b")

		f.locked(func() { f.leaf.redialAt = time.Now().Add(time.Hour) })
		f.loseHomes()
		f.want("redialed", len(f.dials.take()) > 1, true)
	})
}

func TestRedialDelayIsNotExtendedOrCausedByASurplusHome(t *testing.T) {
	run(t, func(f *fixture) {
		for _, name := range memberNames[:3] {
			f.connect(name)
			f.home(name).send(wire.FrameRedialWindow, wire.RedialWindow(time.Second))
		}
		f.home("c").hangUp()
		f.locked(func() { f.want("delayed", !f.leaf.redialAt.IsZero(), false) })
		earlier := time.Now().Add(-time.Second)
		f.locked(func() { f.leaf.redialAt = earlier })
		f.home("b").hangUp()
		f.locked(func() { f.want("redial", f.leaf.redialAt, earlier) })

		f.home("a").isFrozen.Store(true)
		sleep(3 * time.Second)
		f.locked(func() { f.want("delayed by a late home", f.leaf.redialAt.After(earlier), true) })
	})
}
