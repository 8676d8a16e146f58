package demand

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/wiring"
)

func TestAnswerWakesReadersOnceItCoversTheirSelector(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.home()
		f.want("awaited before the read", f.isAwaited(blue), false)
		f.want("known at first", f.need(blue), false)
		version := f.Roster.Version()
		f.want("an earlier answer wakes", f.wakes(func() { h.answerUpTo(h.latest() - 1) }), false)
		f.want("awaited", f.isAwaited(blue), true)

		f.want("the answer wakes", f.wakes(h.answer), true)
		f.want("version", f.Roster.Version(), version+1)
		f.want("awaited after the answer", f.isAwaited(blue), false)
		f.want("known", f.need(blue), true)
	})
}

func TestHomeCannotAnswerFutureSelectors(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		f.home().answerUpTo(1000)
		f.want("known", f.need(blue), false)
	})
}

func TestMalformedAnswerIsAnError(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		f.want("accepted", f.conns.Frames.Handle(f.home().Home, wire.FrameAnswer, []byte{1}) == nil, false)
	})
}

func TestHomeIsBehindUntilItHasAnsweredTheLatestChange(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.home()
		f.want("new", h.Behind.Load(), true)
		h.answer()
		f.want("after its answer", h.Behind.Load(), false)
		f.need(blue)
		f.want("after a change", h.Behind.Load(), true)
	})
}

func TestLeafWaitsBrieflyForItsSecondHome(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		first := f.home()
		f.distantHome(time.Second)
		f.need(blue)
		time.Sleep(time.Minute)
		first.answer()
		time.Sleep(500*time.Millisecond + 2*time.Second)
		f.want("known at the end of the wait", f.need(blue), false)
		time.Sleep(100 * time.Millisecond)
		f.want("known at the next poll", f.need(blue), true)
	})
}

func TestObserverWaitsForEveryResponsiveHome(t *testing.T) {
	run(t, asObserver, func(f *fixture) {
		first, second := f.home(), f.home()
		f.need(blue)
		first.answer()
		time.Sleep(time.Minute)
		f.want("known", f.need(blue), false)
		second.makeLate()
		time.Sleep(100 * time.Millisecond)
		f.want("known once the second home is late", f.need(blue), true)
	})
}

func TestOnlyAnObserverThatIsNotConnectingNeedsNoAnswer(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		f.home().makeLate()
		f.want("known on a leaf", f.need(blue), false)
	})
	run(t, asObserver, func(f *fixture) {
		f.want("known without homes", f.need(blue), true)
		f.node.Store(parttest.Signed(metadata{Name: "home", Instance: 1, Home: true}, 1))
		f.want("known while connecting", f.needName("a"), false)
	})
}

func TestListWakesReadersButAnswersNoSelector(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.home()
		f.need(blue)
		f.want("wakes", f.wakes(func() { h.send(wire.FrameListed, wire.Listed(0)) }), true)
		f.want("known", f.need(blue), false)
	})
}

func TestListOfAHomeWithoutSelectorsAnswersAllOfThem(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		h := f.home()
		defer f.Hold(blue)()
		h.answerUpTo(1000)
		f.want("awaited before the list", f.isAwaited(blue), true)
		h.send(wire.FrameListed, wire.Listed(0))
		f.want("awaited", f.isAwaited(blue), false)
	})
}

func TestLeafExpectsAHomeForOneGracePeriod(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		wantGrace := func(after string) {
			time.Sleep(3 * time.Second)
			f.want("expects a home after "+after, f.read(f.ExpectsHomeLocked), true)
			time.Sleep(time.Nanosecond)
			f.want("still expects a home after "+after, f.read(f.ExpectsHomeLocked), false)
		}
		wantGrace("its start")
		f.home().drop()
		wantGrace("a loss")
		f.switchRole(false)
		f.want("a member expects a home", f.read(f.ExpectsHomeLocked), false)
		f.switchRole(true)
		wantGrace("a role switch")
	})
}

func TestCountReturnsANewAnswerOrAnEarlierOneOnTimeout(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		wantCount := func(what string, want wiring.NodeCounts, wantWait time.Duration) {
			ctx, cancel := context.WithTimeout(f.Ctx, time.Second)
			defer cancel()
			begun := time.Now()
			got, ok := f.Count(ctx)
			f.want(what, got, want)
			f.want(what+" is valid", ok, want != wiring.NodeCounts{})
			f.want(what+" took", time.Since(begun), wantWait)
		}
		wantCount("count without a home", wiring.NodeCounts{}, 0)
		h := f.home()
		wantCount("count without an answer", wiring.NodeCounts{}, time.Second)

		counts, done := wiring.NodeCounts{Alive: 1, Left: 2, Failed: 3}, make(chan struct{})
		go func() {
			defer close(done)
			wantCount("count", counts, 0)
		}()
		synctest.Wait()
		h.send(wire.FrameAnswer, wire.Answer{Number: h.latest(), Alive: 1, Left: 2, Failed: 3}.Append(nil))
		<-done
		wantCount("earlier count", counts, time.Second)

		f.need(wire.EveryLeaf)
		wantCount("count of a complete list", wiring.NodeCounts{}, 0)
	})
}
