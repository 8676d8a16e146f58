package liveness

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestChecksAreSpreadByClusterSize(t *testing.T) {
	for size, interval := range map[int]time.Duration{2: 2 * time.Second, 400: 4 * time.Second} {
		simulate(t, fmt.Sprint(size), func(t *testing.T) {
			f := newFixture(t, running)
			r := f.growTo(size)[0]
			f.reportGone(r)
			synctest.Sleep(time.Minute)
			f.wantStatus(r, roster.Alive)
			probes := f.callsOf("direct")
			between(t, "first delay", probes[0].at, 0, time.Duration(size+1)*ms)
			for i := range 10 {
				between(t, "interval", probes[i+1].at-probes[i].at, interval*3/4, interval*5/4)
			}
			equal(t, "counted probes", f.Asked.Load(), uint64(len(probes)))
		})
	}
}

func TestAboutThreeMembersExchangeStatesAfterACheck(t *testing.T) {
	// The range for three members is more than seven standard deviations wide on each side.
	for size, percent := range map[int][2]int{2: {100, 100}, 3: {65, 85}} {
		simulate(t, fmt.Sprint(size), func(t *testing.T) {
			f := newFixture(t, running)
			f.reportGone(f.growTo(size)[0])
			synctest.Sleep(2000 * time.Second)
			between(t, "exchanges per 100 checks", 100*len(f.callsOf("exchange"))/len(f.callsOf("direct")), percent[0], percent[1])
		})
	}
}

func TestProbeTimeoutDependsOnCertificatesAndLoad(t *testing.T) {
	for name, c := range map[string]struct {
		prepare        func(*fixture)
		delay, timeout time.Duration
	}{
		"no certificate": {(*fixture).removeCertificate, 0, time.Second},
		"certificate":    {func(*fixture) {}, 0, 5 * time.Second},
		"overloaded":     {func(f *fixture) { f.Clock.Overloaded.Store(true) }, 4 * time.Second, 21 * time.Second},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, crashed)
			c.prepare(f)
			f.reportGone(f.growTo(100)[0]) // the grace period is 4 s at this size
			synctest.Sleep(time.Minute)
			probe := f.callsOf("direct")[0]
			between(t, "delay", probe.at, c.delay-ms, c.delay+101*ms)
			equal(t, "timeout", probe.timeout.Round(ms), c.timeout)
		})
	}
}

func TestAtMost128ProbesRunConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, hangs)
		for _, r := range f.growTo(131) {
			f.reportGone(r)
		}
		synctest.Sleep(time.Second)
		probes := f.callsOf("direct")
		equal(t, "probes", len(probes), 128)
		equal(t, "live members", f.Roster.Living(), 131)
		f.reportAlive(probes[0].record)
		equal(t, "probes after one has finished", len(f.callsOf("direct")), 129)
	})
}

func TestOnlyTransientErrorsAreRetried(t *testing.T) {
	for name, c := range map[string]struct {
		direct    answer
		isRunning bool
		probes    string
	}{
		"answers":          {running, true, "0s"},
		"another instance": {crashed, false, "0s"},
		"refused":          {func(context.Context) error { return syscall.ECONNREFUSED }, false, "0s"},
		"timeout":          {timesOut, false, "0s 250ms 500ms 750ms 1s"},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.direct)
			equal(t, "running", f.IsRunning(t.Context(), instance("peer", 2), time.Second), c.isRunning)
			f.wantTimes("direct", c.probes)
		})
	}
}

func TestProbesOfUnlistedInstancesAreRateLimitedByName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, running)
		listed := instance("listed", 2)
		f.reportAlive(listed)
		for i := range uint64(10) {
			equal(t, "listed", f.IsRunning(t.Context(), listed, 0), true)
			equal(t, "unlisted", f.IsRunning(t.Context(), instance("peer", i+1), 0), i < 8)
		}
		equal(t, "another name", f.IsRunning(t.Context(), instance("other", 2), 0), true)
		equal(t, "after waiting", f.IsRunning(t.Context(), instance("peer", 2), time.Second), true)
		equal(t, "wait", time.Since(f.began), 250*ms)
	})
}

func TestProbeUsesTheLatestRecord(t *testing.T) {
	for stamp, usesKnown := range map[uint64]bool{9: true, 10: true, 11: false} {
		simulate(t, fmt.Sprint(stamp), func(t *testing.T) {
			f := newFixture(t, running)
			known := instance("peer", 2)
			f.node.Store(known)
			f.IsRunning(t.Context(), revised(known, stamp), time.Second)
			equal(t, "probed the known record", f.callsOf("direct")[0].record == known, usesKnown)
		})
	}
}

func TestRecentlyHeardMemberGetsFurtherProbes(t *testing.T) {
	const never = time.Hour
	for name, c := range map[string]struct {
		packetAge, dataAge time.Duration
		keepsGossiping     bool
		isUnlisted         bool
		answers            bool
		probes             int
	}{
		"silent":                {packetAge: never, dataAge: never},
		"old gossip and data":   {packetAge: 4 * time.Second, dataAge: 4 * time.Second},
		"recent gossip":         {packetAge: 4*time.Second - 1, dataAge: never, probes: 1},
		"recent data":           {packetAge: never, dataAge: 4*time.Second - 1, probes: 1},
		"keeps gossiping":       {keepsGossiping: true, packetAge: time.Second, probes: 3},
		"answers through relay": {answers: true, probes: 1},
		"candidate":             {isUnlisted: true, answers: true},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, crashed)
			r := instance("peer", 2)
			if !c.isUnlisted {
				f.reportAlive(r)
			}
			f.lastData = f.began.Add(-c.dataAge)
			f.lastPacket = func() time.Time {
				if c.keepsGossiping {
					return time.Now().Add(-c.packetAge)
				}
				return f.began.Add(-c.packetAge)
			}
			f.anyPath = func(context.Context) error {
				if c.answers {
					return nil
				}
				time.Sleep(10 * time.Second)
				return errTimeout
			}
			equal(t, "passed", f.check(t.Context(), r), c.answers && !c.isUnlisted)
			equal(t, "further probes", len(f.callsOf("any path")), c.probes)
			equal(t, "counted probes", f.Asked.Load(), uint64(1+c.probes))
			for _, probe := range f.callsOf("any path") {
				equal(t, "timeout", probe.timeout, 10*time.Second)
			}
		})
	}
}

func TestStoppedCheckSendsNoFurtherProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, crashed)
		f.lastPacket, f.anyPath = time.Now, hangs
		r := f.suspect(instance("peer", 2))
		synctest.Sleep(time.Second)
		f.reportAlive(r)
		equal(t, "further probes", len(f.callsOf("any path")), 1)
	})
}

func TestNameHasOneCheckForItsNewestCandidate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, hangs)
		for _, step := range []struct {
			name      string
			r         *roster.Record
			isChecked bool
			probes    int
		}{
			{"first", instance("peer", 3), true, 1},
			{"same", instance("peer", 3), true, 1},
			{"older", instance("peer", 2), false, 1},
			{"newer", instance("peer", 4), true, 2},
			{"observer", revised(instance("peer", 5), 10, asObserver), false, 2},
			{"leaf", revised(instance("peer", 5), 10, asLeaf), false, 2},
		} {
			f.locked(func() { equal(t, step.name+" is checked", f.CheckLocked(step.r), step.isChecked) })
			synctest.Sleep(time.Second)
			equal(t, "probes after "+step.name, len(f.callsOf("direct")), step.probes)
			equal(t, "probes in flight", len(f.slots), 1)
		}
	})
}

func TestCandidateDoesNotDisplaceTheCheckOfTheLiveInstance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, hangs)
		live := f.suspect(instance("peer", 2))
		f.MergeRecord(instance("peer", 3).Raw)
		f.wantChecks(2)
		f.wantStatus(live, roster.Alive)
		f.reportAlive(live)
		f.wantChecks(1)
	})
}

func TestCheckOfANewerInstanceFailsTheOlderOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, hangs)
		older := f.suspect(instance("peer", 2))
		newer := f.suspect(instance("peer", 3))
		f.wantStatus(older, unknown) // the table drops a replaced instance when it fails
		f.wantStatus(newer, roster.Alive)
		f.wantChecks(1)

		// An instance that raises its epoch supersedes only its own record.
		raised := revised(newer, 11, func(md *wirefmt.Metadata) { md.Epoch++ })
		f.locked(func() { equal(t, "checked", f.CheckLocked(raised), true) })
		f.wantStatus(newer, roster.Alive)
	})
}

func TestReplacedInstanceFailsAlthoughItPassesACheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, running)
		older := f.suspect(instance("peer", 2))
		f.reportAlive(instance("peer", 3))
		synctest.Sleep(time.Second)
		f.wantStatus(older, unknown)
		f.wantChecks(0)
	})
}

func TestCandidateIsListedAfterItPassesACheck(t *testing.T) {
	r := instance("peer", 2)
	for name, c := range map[string]struct {
		direct    answer
		meanwhile func(*fixture)
		want      roster.Status
		checks    int
	}{
		"running":             {running, func(*fixture) {}, roster.Alive, 1},
		"replayed":            {crashed, func(*fixture) {}, unknown, 0},
		"has left":            {running, func(f *fixture) { f.MergeRecord(revised(r, 11, leaving).Raw) }, unknown, 0},
		"the cluster is full": {running, func(f *fixture) { f.growTo(memberLimit) }, unknown, 0},
		"memberlist holds it": {running, func(f *fixture) { f.locked(func() { f.Table.InMemberlist[r.Key] = r.Stamp }) }, roster.Alive, 0},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, func(ctx context.Context) error {
				time.Sleep(100 * ms)
				return c.direct(ctx)
			})
			f.MergeRecord(r.Raw)
			f.wantStatus(r, unknown)
			c.meanwhile(f)
			synctest.Sleep(time.Second)
			f.wantStatus(r, c.want)
			f.wantChecks(c.checks)
			equal(t, "probes", len(f.callsOf("direct")), 1+c.checks) // a listed candidate's checks restart
		})
	}
}
