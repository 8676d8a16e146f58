package liveness

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestUnsignedGoodbyeMarksAPeerAsLeft(t *testing.T) {
	r := instance("peer", 2)
	for before, after := range map[roster.Status]roster.Status{
		roster.Alive: roster.Left, roster.Failed: roster.Left, roster.Left: roster.Left, unknown: unknown,
	} {
		simulate(t, string(before), func(t *testing.T) {
			f := newFixture(t, hangs)
			f.removeCertificate()
			if before != unknown {
				f.node.Store(r.With(before))
			}
			version := f.Roster.Version()
			f.ApplyGoodbye(r.Key)
			f.wantStatus(r, after)
			equal(t, "changed", f.Roster.Version() != version, before != after)
			equal(t, "delayed gossip", f.admit(r), roster.ErrDeparted)
		})
	}
}

func TestUnsignedGoodbyeIsIgnoredWithCertificatesAndForThisNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, hangs)
		r := instance("peer", 2)
		f.reportAlive(r)
		f.ApplyGoodbye(r.Key)
		f.wantStatus(r, roster.Alive)
		equal(t, "rejections", f.rejections(), "1 unsigned")

		f.removeCertificate()
		f.ApplyGoodbye(f.Key)
		f.wantStatus(f.Roster.Self(), roster.Alive)
	})
}

// The goodbye arrives while a probe is in flight, which then succeeds.
func TestGoodbyeAndStoppingTheChecksAreAtomic(t *testing.T) {
	r := instance("peer", 2)
	goodbye := revised(r, 11, leaving)
	for name, arrive := range map[string]func(*fixture){
		"unsigned": func(f *fixture) { f.ApplyGoodbye(r.Key) },
		"sent":     func(f *fixture) { f.MergeRecord(goodbye.Raw) },
		"gossiped": func(f *fixture) { equal(f.t, "error", f.admit(goodbye), nil) },
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, nil)
			f.removeCertificate()
			f.direct = func(ctx context.Context) error {
				f.wantStoppedInsideChange(ctx)
				arrive(f)
				return nil
			}
			f.suspect(r)
			synctest.Sleep(time.Minute)
			f.wantStatus(r, roster.Left)
			equal(t, "probes", len(f.callsOf("direct")), 1)
		})
	}
}

func TestGoodbyeIsPassedToMemberlistAfterGossipHadTimeToArrive(t *testing.T) {
	member := instance("peer", 2)
	for r, want := range map[*roster.Record]string{member: "1s", revised(member, 10, asObserver): "0s"} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, hangs)
			f.reportAlive(r)
			f.MergeRecord(revised(r, 11, leaving).Raw)
			synctest.Sleep(time.Minute)
			f.wantTimes("inject", want)
			equal(t, "message", string(f.injected), string(wire.Message(wire.KindDead, "Incarnation", uint32(1<<30), "Node", r.Key, "From", r.Key)))
			equal(t, "warnings", f.logged("WARN"), 0)
		})
	}
}

func TestStoppedNodeInjectsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, hangs)
		f.DeclareLeftAfter("peer~2", 1)
		f.node.Stop()
		synctest.Sleep(time.Minute)
		f.wantTimes("inject", "")
	})
}

func TestGoodbyeOfADuplicateAtAnotherAddressIsLogged(t *testing.T) {
	for name, c := range map[string]struct {
		name, winnerAt string
		warnings       int
	}{
		"another address":  {"peer", "10.0.0.3:7946", 1},
		"restart":          {"peer", "10.0.0.2:7946", 0},
		"this node's name": {"self", "10.0.0.3:7946", 0},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, hangs)
			loser, winner := instance(c.name, 2), instance(c.name, 3)
			winner.Addr = netip.MustParseAddrPort(c.winnerAt)
			f.node.Store(loser, winner)
			f.MergeRecord(revised(loser, 11, leaving).Raw)
			equal(t, "warnings", f.logged("two nodes ran under the same name"), c.warnings)
		})
	}
}
