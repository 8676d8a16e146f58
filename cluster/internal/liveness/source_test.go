package liveness

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
)

func TestReportOfAFailureIsBelievedOnlyAfterAFailedCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, crashed)
		r := instance("peer", 2)
		f.reportAlive(r)
		f.locked(func() {
			f.ReportGoneLocked(r.Key)
			equal(t, "status before the check", f.Table.Get(r.Key).Status, roster.Alive)
		})
		synctest.Sleep(3 * ms)
		f.wantStatus(r, roster.Failed)
		f.wantChecks(0)
		f.wantTimes("exchange", "")
	})
}

func TestChecksStopWhenMemberlistReportsTheInstanceAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, running)
		r := f.suspect(instance("peer", 2))
		synctest.Sleep(time.Second)
		f.reportAlive(r)
		synctest.Sleep(time.Minute)
		equal(t, "probes", len(f.callsOf("direct")), 1)
		f.wantChecks(0)
	})
}

// While a probe is in flight, the instance refutes the report and is then reported again. memberlist no longer protects
// it from the outdated result of that probe.
func TestAliveReportAndStoppingTheChecksAreAtomic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, running)
		r := instance("peer", 2)
		f.direct = func(ctx context.Context) error {
			f.direct = running
			f.wantStoppedInsideChange(ctx)
			f.suspect(revised(r, 11))
			return crashed(ctx)
		}
		f.Roster.Changes.Subscribe(func(c roster.Change) { equal(t, "stored status", c.Record.Status, roster.Alive) })
		f.suspect(r)
		synctest.Sleep(time.Second)
		f.wantStatus(r, roster.Alive)
		f.wantChecks(1)
	})
}

func TestReportOfAFailureStartsNoNeedlessCheck(t *testing.T) {
	peer := instance("peer", 2)
	for name, c := range map[string]struct {
		known []*roster.Record // the last one is reported
		want  roster.Status
	}{
		"this node":         {[]*roster.Record{instance("self", 1)}, roster.Alive},
		"leaf":              {[]*roster.Record{revised(peer, 10, asLeaf)}, roster.Alive},
		"already failed":    {[]*roster.Record{peer.With(roster.Failed)}, roster.Failed},
		"observer":          {[]*roster.Record{revised(peer, 10, asObserver)}, unknown},
		"replaced instance": {[]*roster.Record{instance("peer", 3), peer}, unknown},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, running)
			f.node.Store(c.known...)
			r := c.known[len(c.known)-1]
			f.reportGone(r)
			f.wantChecks(0)
			f.wantStatus(r, c.want)
		})
	}
}

func TestOnlyInstancesThatNoSourceWatchesAreCheckedAfterAHandover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, hangs)
		f.reportAlive(instance("gossiping", 3))
		r := f.suspect(instance("peer", 2))
		switchRole := func(own *roster.Record) {
			f.Roster.StoreLocked(own)
			f.Roster.SwitchRoleLocked()
		}
		own := f.Roster.Self()
		f.locked(func() { switchRole(revised(own, 11, asLeaf)) })
		f.wantChecks(0)
		f.locked(func() { switchRole(revised(own, 12)) })
		f.wantChecks(1)

		f.MergeRecord(revised(r, 11, asLeaf).Raw)
		f.wantChecks(0)
		f.MergeRecord(revised(r, 12).Raw)
		f.wantChecks(1)
		f.wantStatus(r, roster.Alive)
	})
}
