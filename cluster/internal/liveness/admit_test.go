package liveness

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// rejections lists the counters that are not zero.
func (f *fixture) rejections() (list string) {
	c := &f.Roster.Rejected
	for name, count := range map[string]uint64{
		"departed": c.Departed.Load(), "contradictory": c.Contradictory.Load(), "stale": c.Stale.Load(),
		"full": c.Full.Load(), "unsigned": c.Unsigned.Load(),
	} {
		if count > 0 {
			list += fmt.Sprint(count, " ", name)
		}
	}
	return list
}

func TestGossipIsAdmittedUnlessARuleRejectsIt(t *testing.T) {
	r, newer := instance("peer", 2), instance("peer", 3)
	leaf, goodbye := revised(r, 10, asLeaf), revised(r, 11, leaving)
	knows := func(records ...*roster.Record) func(*fixture) {
		return func(f *fixture) { f.node.Store(records...) }
	}
	for name, c := range map[string]struct {
		prepare  func(*fixture)
		gossip   *roster.Record
		err      error
		rejected string
		status   roster.Status
	}{
		"new":                     {knows(), r, nil, "", unknown},
		"update":                  {knows(r), revised(r, 11), nil, "", roster.Alive},
		"failed":                  {knows(r.With(roster.Failed)), r, nil, "", roster.Failed},
		"leaf":                    {knows(), leaf, ErrLeafRecord, "", unknown},
		"this node is a leaf":     {knows(revised(instance("self", 1), 11, asLeaf)), r, ErrLeafRecord, "", unknown},
		"not newer than the leaf": {knows(leaf), r, ErrLeafRecord, "", roster.Alive},
		"promoted leaf":           {knows(leaf), revised(r, 11), nil, "", roster.Alive},
		"goodbye":                 {knows(r), goodbye, nil, "", roster.Left},
		"goodbye after a failure": {knows(r.With(roster.Failed)), goodbye, nil, "", roster.Left},
		"unknown goodbye":         {knows(), goodbye, nil, "", unknown},
		"after the goodbye":       {knows(goodbye), r, roster.ErrDeparted, "1 departed", roster.Left},
		"stale":                   {knows(newer), r, roster.ErrStale, "1 stale", unknown},
		"replaced, but known":     {knows(r, newer), r, nil, "", roster.Alive},
		"full":                    {func(f *fixture) { f.growTo(memberLimit) }, r, roster.ErrFull, "1 full", unknown},
		"repeated stale goodbye": {func(f *fixture) {
			f.MergeRecord(goodbye.Raw)
			f.node.Store(newer)
		}, goodbye, roster.ErrDeparted, "1 departed", unknown},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, hangs)
			c.prepare(f)
			equal(t, "error", f.admit(c.gossip), c.err)
			equal(t, "rejections", f.rejections(), c.rejected)
			f.wantStatus(r, c.status)
		})
	}
}

func TestInstanceCannotContradictItsSignedRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, hangs)
		r := instance("peer", 2)
		f.reportAlive(r)
		equal(t, "rejected", f.admit(revised(r, 11, asObserver)) != nil, true)
		equal(t, "rejections", f.rejections(), "1 contradictory")
	})
}

func TestNewInstancesAreRateLimitedPerNameAndKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, hangs)
		burst := uint64(roster.InstanceRate.Burst)
		var last *roster.Record
		for id := range 2 * burst {
			r := instance("peer", id+1)
			observer := revised(instance("peer", 1000+id), 10, asObserver)
			equal(t, "observer refused", errors.Is(f.admit(observer), roster.ErrInstances), id >= burst)
			err := f.admit(r)
			equal(t, "member refused", errors.Is(err, roster.ErrInstances), id >= burst)
			if err == nil {
				last = f.suspect(r)
			}
		}
		equal(t, "rejections", f.rejections(), fmt.Sprint(2*burst, " full"))
		f.wantChecks(1)
		equal(t, "another name", f.admit(instance("other", 2)), nil)
		equal(t, "a known instance", f.admit(last), nil)

		held := instance("peer", 500)
		f.locked(func() { f.Table.InMemberlist[held.Key] = held.Stamp })
		equal(t, "an instance that memberlist holds", f.admit(held), nil)
	})
}

func TestSentRecordIsAppliedOrCheckedOrIgnored(t *testing.T) {
	r := instance("peer", 2)
	update, goodbye := revised(r, 11), revised(r, 11, leaving)
	knows := func(known *roster.Record) func(*fixture) { return func(f *fixture) { f.node.Store(known) } }
	nothing := func(*fixture) {}
	for name, c := range map[string]struct {
		prepare  func(*fixture)
		sent     *roster.Record
		status   roster.Status
		checks   int
		rejected string
	}{
		"update":                  {knows(r), update, roster.Alive, 0, ""},
		"goodbye":                 {knows(r), goodbye, roster.Left, 0, ""},
		"goodbye after a failure": {knows(r.With(roster.Failed)), goodbye, roster.Left, 0, ""},
		"unknown goodbye":         {nothing, goodbye, unknown, 0, ""},
		"unknown":                 {nothing, r, unknown, 1, ""},
		"failed":                  {knows(r.With(roster.Failed)), update, roster.Failed, 1, ""},
		"left":                    {knows(goodbye), r, roster.Left, 0, ""},
		"rival":                   {nothing, instance("self", 2), unknown, 0, ""},
		"stale":                   {knows(instance("peer", 3)), r, unknown, 0, "1 stale"},
		"too old":                 {func(f *fixture) { f.RefuseTooOld(tooOld(r)) }, r, unknown, 0, ""},
		"full":                    {func(f *fixture) { f.growTo(memberLimit) }, r, unknown, 0, ""},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, hangs)
			c.prepare(f)
			equal(t, "returned key", f.MergeRecord(c.sent.Raw).Key, c.sent.Key)
			f.wantStatus(c.sent, c.status)
			f.wantChecks(c.checks)
			equal(t, "rejections", f.rejections(), c.rejected)
			equal(t, "remembered as left", f.Table.HasLeft(c.sent.Key), c.sent.Leaving || c.status == roster.Left)
			if c.status == roster.Alive {
				equal(t, "stamp", f.Roster.Record(r.Key).Stamp, c.sent.Stamp)
			}
		})
	}
}

func TestInvalidOrOwnRecordIsNotMerged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, hangs)
		own := f.Roster.Self()
		equal(t, "invalid", f.MergeRecord([]byte("garbage")), nil)
		equal(t, "own", f.MergeRecord(revised(own, 11, leaving).Raw), nil)
		equal(t, "own record", f.Roster.Self(), own)
	})
}

func TestCandidatesAreLimitedLikeMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, hangs)
		f.MaxMembers = 3
		for i := range 5 {
			f.MergeRecord(instance(fmt.Sprint("peer", i), 2).Raw)
		}
		f.wantChecks(3)
	})
}

func tooOld(r *roster.Record) *wire.TooOldError {
	return &wire.TooOldError{Name: r.Name, ID: r.Instance}
}

func TestTooOldInstanceIsUnlistedUnlessItHasShownASupportedVersion(t *testing.T) {
	r := instance("peer", 2)
	for name, c := range map[string]struct {
		refused  *roster.Record
		prepare  func(*fixture)
		status   roster.Status
		isListed bool
		checks   int
	}{
		"candidate": {r, func(f *fixture) { f.MergeRecord(r.Raw) }, unknown, false, 0},
		"listed":    {r, func(f *fixture) { f.node.Store(r) }, roster.Failed, false, 0},
		"failed":    {r, func(f *fixture) { f.node.Store(r.With(roster.Failed)) }, roster.Failed, true, 0},
		"gossiped":  {r, func(f *fixture) { f.suspect(r) }, roster.Alive, true, 1},
		"leaf":      {r, func(f *fixture) { f.node.Store(revised(r, 10, asLeaf)) }, roster.Alive, true, 0},
		"this node": {instance("self", 1), func(*fixture) {}, roster.Alive, true, 0},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, hangs)
			c.prepare(f)
			for range 2 {
				f.RefuseTooOld(tooOld(c.refused))
				f.wantStatus(c.refused, c.status)
				equal(t, "listed", f.Roster.Find(c.refused.Name) != nil, c.isListed)
				f.wantChecks(c.checks)
				synctest.Sleep(time.Minute) // longer than the log's rate limit
			}
			equal(t, "log lines", f.logged("refused a node that is too old"), 1)
		})
	}
}
