package demand

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestMemberAndDisabledLeafTrackAllLeaves(t *testing.T) {
	for _, isLeaf := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t, metadata{Leaf: isLeaf}, !isLeaf)
			f.node.Store(leaf("a", "red"))
			h := f.home()
			defer f.Hold(blue)()
			f.want("active", f.read(f.IsActiveLocked), false)
			f.want("known", f.need(wire.EveryLeaf) && f.needName("b"), true)
			f.want("selectors", h.selection(), "")
			f.locked(func() { f.want("selection", names(f.SelectionLocked()), "a self") })
			h.drop()
			f.want("records", names(f.Roster.All()), "a self")
		})
	}
}

func TestEveryHomeReceivesEachSelectorOnce(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		first := f.home()
		f.want("initial selectors", first.selection(), "self")
		f.need(blue)
		second := f.home()
		f.needName("a")
		number := first.latest()
		f.need(blue)
		f.want("number after a repeated read", first.latest(), number)
		f.want("first", first.selection(), "a color=blue self")
		f.want("second", second.selection(), "a color=blue self")
	})
}

func TestMemberKeepsHeldSelectorsForWhenItBecomesALeaf(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		defer f.Hold(blue)()
		f.node.Store(member("member"), leaf("blue", "blue"), leaf("red", "red"))
		f.switchRole(true)
		f.want("records without a home", names(f.Roster.All()), "blue member red self")
		f.locked(func() { f.want("selection", names(f.SelectionLocked()), "blue member self") })
		f.want("selectors", f.home().selection(), "color=blue self")
		f.want("records", names(f.Roster.All()), "blue member self")
	})
}

func TestNameIsKnownWithoutAnAnswerIfItsRecordIsCurrent(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		f.need(blue)
		f.node.Store(member("member").With(roster.Failed), leaf("alive", "blue"), leaf("failed", "blue").With(roster.Failed))
		f.want("a failed leaf, without a home", f.needName("failed"), true)
		f.want("an unknown name, without a home", f.needName("unknown"), false)

		h := f.home()
		for name, want := range map[string]bool{"self": true, "member": true, "in valid": true, "alive": true, "failed": false, "unknown": false} {
			f.want(name, f.needName(name), want)
		}
		f.want("selectors", h.selection(), "alive color=blue failed self unknown")
		h.answer()
		f.want("after the answer", f.needName("failed") && f.needName("unknown"), true)
	})
}

func TestAnsweredSelectorForEveryLeafCoversAllOthers(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.home()
		f.need(wire.EveryLeaf)
		all := h.latest()
		f.want("before the answer", f.need(blue), false)
		h.answerUpTo(all)
		f.want("an unanswered selector", f.need(blue), true)
		f.want("a new selector", f.needName("a"), true)
		f.want("selectors", h.selection(), "* color=blue self")

		// Such reads do not keep the expensive selector, so they need their own once it is about to expire.
		time.Sleep(2 * time.Minute)
		f.want("while it expires", f.needName("b"), true)
		time.Sleep(time.Minute)
		f.want("selectors afterward", h.selection(), "b color=blue self")
	})
}

func TestReadsKeepTheirOwnSelectorsWhileEveryLeafIsSelected(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.home()
		f.need(blue)
		f.need(wire.EveryLeaf)
		h.answer()
		for range 20 {
			time.Sleep(time.Minute)
			f.want("selectors", h.selection(), "* color=blue self")
			f.want("woken", f.wakes(func() { time.Sleep(time.Second) }), false)
			f.need(blue)
			f.need(wire.EveryLeaf)
		}
	})
}

func TestExcessSelectorsAreReplacedByEveryLeaf(t *testing.T) {
	for _, c := range []struct {
		name  string
		kind  byte
		limit int
	}{{"names", wire.SelectName, wire.MaxSelectors/2 - 1}, {"searches", wire.SelectTag, wire.MaxSearches / 2}} {
		run(t, asLeaf, func(f *fixture) {
			nth := func(i int) wire.Selector { return wire.Selector{Kind: c.kind, Text: fmt.Sprint("n", i)} }
			f.locked(func() {
				for i := range c.limit {
					f.NeedLocked(nth(i))
				}
			})
			f.need(nth(0))
			f.want(c.name+" at the limit", f.isAwaited(wire.EveryLeaf), false)
			f.need(nth(c.limit))
			f.want(c.name+" above the limit", f.isAwaited(wire.EveryLeaf) && !f.isAwaited(nth(c.limit)), true)
			f.needName("a")
			f.want("a name after too many "+c.name, f.isAwaited(wire.LeafNamed("a")), c.kind == wire.SelectTag)
		})
	}
}

func TestOverlongSelectorIsReplacedByEveryLeaf(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		for _, excess := range []int{0, 1} {
			f.need(wire.Selector{Kind: wire.SelectTag, Text: strings.Repeat("x", wire.MaxSelectorText+excess)})
			f.want("every leaf is selected", f.isAwaited(wire.EveryLeaf), excess > 0)
		}
	})
}

func TestSelectorExpiresOnlyAfterItsLastHoldIsReleased(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.home()
		releases := []func(){f.Hold(blue), f.Hold(blue)}
		h.answer()
		for _, release := range releases {
			time.Sleep(time.Hour)
			release()
		}
		time.Sleep(11*time.Minute - 1)
		f.want("selectors before the expiry", h.selection(), "color=blue self")
		time.Sleep(time.Nanosecond)
		f.want("selectors", h.selection(), "self")
	})
}
