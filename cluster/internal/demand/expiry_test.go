package demand

import (
	"fmt"
	"net"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestIdleSelectorWakesReadersAndExpiresAMinuteLater(t *testing.T) {
	for s, lifetime := range map[wire.Selector]time.Duration{blue: 10 * time.Minute, wire.EveryLeaf: 2 * time.Minute} {
		run(t, asLeaf, func(f *fixture) {
			h := f.home()
			f.need(s)
			h.report(leaf("a", "blue"), member("member"))
			h.answer()
			f.want("woken early", f.wakes(func() { time.Sleep(lifetime - 1) }), false)
			f.want("woken", f.wakes(func() { time.Sleep(time.Nanosecond) }), true)
			time.Sleep(time.Minute - 1)
			h.answer() // triggers a review
			f.want("records before the expiry", names(f.Roster.All()), "a member self")
			time.Sleep(time.Nanosecond)
			f.want("selectors", h.selection(), "self")
			f.want("records", names(f.Roster.All()), "member self")
		})
	}
}

func TestWokenReaderKeepsItsSelector(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.home()
		f.need(blue)
		h.answer()
		for range 3 {
			f.want("woken", f.wakes(func() { time.Sleep(10 * time.Minute) }), true)
			f.want("known", f.need(blue), true)
		}
	})
}

func TestEachSelectorExpiresAtItsOwnTime(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.home()
		for i := range 8 {
			defer f.Hold(wire.LeafNamed(fmt.Sprint("held", i)))()
		}
		for _, name := range []string{"a", "b", "c"} {
			f.needName(name)
			h.answer()
			time.Sleep(2 * time.Minute)
		}
		time.Sleep(5 * time.Minute)
		for _, want := range []string{"b c ", "c ", ""} {
			f.want("selectors", h.selection(), want+"held0 held1 held2 held3 held4 held5 held6 held7 self")
			time.Sleep(2 * time.Minute)
		}
	})
}

func TestSelectorsThatAreIdleTogetherExpireInOneChange(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.home()
		f.needName("a")
		f.needName("b")
		h.answer()
		number := h.latest()
		time.Sleep(11 * time.Minute)
		f.want("selectors", h.selection(), "self")
		f.want("number", h.latest(), number+1)
	})
}

func TestNothingExpiresWithoutAHome(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		f.need(blue)
		time.Sleep(time.Hour)
		h := f.home()
		f.want("selectors", h.selection(), "color=blue self")
		h.answer()
		time.Sleep(time.Minute)
		f.want("selectors with a home", h.selection(), "self")
	})
}

type fakeConn struct {
	net.Conn
	closed atomic.Bool
}

func (c *fakeConn) IsClosed() bool { return c.closed.Load() }

func (f *fixture) connectTo(name string) *fakeConn {
	conn := new(fakeConn)
	f.open.Add(conn, conns.Route{Peer: name})
	return conn
}

func TestOpenConnectionKeepsItsLeafSelected(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.home()
		f.need(blue)
		h.report(leaf("connected", "blue"), leaf("idle", "blue"))
		h.answer()
		conn := f.connectTo("connected")
		time.Sleep(11 * time.Minute)
		f.want("selectors", h.selection(), "connected self")
		h.answer()

		number := h.latest()
		time.Sleep(time.Hour)
		f.want("number", h.latest(), number)
		f.want("records", names(f.Roster.All()), "connected self")

		conn.closed.Store(true)
		time.Sleep(11 * time.Minute)
		f.want("selectors after the close", h.selection(), "self")
	})
}

func TestLeafThatStopsMatchingIsRemovedUnlessNamedOrConnected(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		h := f.home()
		f.need(blue)
		f.needName("named")
		f.connectTo("connected")
		h.report(leaf("connected", "blue"), leaf("named", "blue"), leaf("other", "blue"))
		f.want("selectors while all match", h.selection(), "color=blue named self")
		for _, name := range []string{"connected", "named", "other"} {
			h.report(parttest.Signed(metadata{Name: name, Instance: 1, Leaf: true}, 2))
		}
		f.want("records", names(f.Roster.All()), "connected named self")
	})
}

func TestUnselectedLeavesStayWhileAHomeSendsAllLeaves(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		unselective := f.home()
		f.node.Store(parttest.Signed(metadata{Name: "self", Instance: 9, Leaf: true}, 2))
		f.home()
		unselective.report(leaf("a", "red"))
		f.want("records", names(f.Roster.All()), "a self")
		unselective.drop()
		f.want("records without that home", names(f.Roster.All()), "self")
	})
}

func TestRemovingALeafAndForgettingItsReportsAreAtomic(t *testing.T) {
	run(t, asLeaf, func(f *fixture) {
		r, first, second := leaf("a", "blue"), f.home(), f.home()
		seen := make(chan [2]bool, 1)
		f.locked(func() {
			f.Roster.Removals.Subscribe(func(*roster.Record) {
				if f.Roster.TryRLock() {
					f.Roster.RUnlock()
					f.t.Error("the lock is not held during the removal")
				}
			})
		})
		f.need(blue)
		first.report(r)
		second.report(r)

		f.Roster.Changes.Subscribe(func(roster.Change) {
			go func() { // a waiting reader gets the lock as soon as it is released
				f.Roster.RLock()
				defer f.Roster.RUnlock()
				seen <- [2]bool{f.Table.Get(r.Key) != nil, f.presence.IsReportedAliveLocked(r.Key)}
			}()
			for range 100 {
				runtime.Gosched()
			}
		})
		first.report(parttest.Signed(metadata{Name: "a", Instance: 1, Leaf: true}, 2))
		f.want("record and report that the next reader saw", <-seen, [2]bool{})
	})
}
