package leaf

import (
	"io"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestFirstListAdmitsTheLeafUntilItBecomesAMember(t *testing.T) {
	run(t, func(f *fixture) {
		var admittedBy []string
		f.leaf.Admitted.Subscribe(func(hc *homeconn.Home) { admittedBy = append(admittedBy, hc.Name) })
		f.connect("b")
		f.connect("a")
		f.locked(func() { f.want("admitted", f.leaf.IsAdmittedLocked(), true) })

		f.becomeMember()
		f.wantHomes()
		f.locked(func() {
			f.leaf.Conns.MarkListedLocked(&homeconn.Home{Name: "watched"})
			f.want("admitted as a member", f.leaf.IsAdmittedLocked(), false)
		})
		f.want("events", admittedBy, "[b]")
	})
}

func TestOnlyAChangeOfAMemberWakesTheLeaf(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(parttest.Signed(wirefmt.Metadata{Name: "other", Instance: 9, Leaf: true}, 1))
		f.want("wakeups for a leaf", len(f.leaf.wakeup), 0)
		f.store(f.members["a"])
		f.want("wakeups for a member", len(f.leaf.wakeup), 1)
	})
}

func TestRedialClosesTheHomesAndForgetsBackoffs(t *testing.T) {
	run(t, func(f *fixture) {
		f.connect("a")
		moved := f.leaf.NextMove()
		f.locked(func() {
			f.leaf.tried["b"] = &dialState{next: time.Now().Add(time.Hour)}
			f.leaf.RedialLocked()
		})
		f.wantHomes()
		f.want("backoffs", len(f.leaf.tried), 0)
		f.want("moved", isClosed(moved), true)
	})
}

func TestErrPrefersAnAttemptThatConnected(t *testing.T) {
	run(t, func(f *fixture) {
		f.leaf.tried["a"] = new(dialState)
		f.want("no failure", f.leaf.Err(), nil)
		f.leaf.tried["b"] = &dialState{result: attemptUnanswered, err: errSilent}
		f.leaf.tried["d"] = &dialState{result: attemptRefused, err: errRefused}
		f.want("first failure", f.leaf.Err(), "b: "+errSilent.Error())
		f.leaf.tried["c"] = &dialState{result: attemptRejected, err: io.EOF}
		f.want("rejection", f.leaf.Err(), "c: EOF")
		f.connect("a")
		f.want("with a home", f.leaf.Err(), nil)
	})
}

func TestSingleHomeCannotMarkANodeFailed(t *testing.T) {
	runOnline(t, func(f *fixture) {
		failure := wire.Entry{Key: f.members["d"].Key}.Append(nil)
		f.home("a").send(wire.FrameEntry, failure)
		sleep(time.Minute)
		f.want("status", f.Roster.Current("d").Status, roster.Alive)
		f.home("b").send(wire.FrameEntry, failure)
		f.want("status once both homes agree", f.Roster.Current("d").Status, roster.Failed)
	})
}
