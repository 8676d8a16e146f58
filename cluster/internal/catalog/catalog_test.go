package catalog

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestServicesAreFetchedOnlyWhenAReadNeedsThem(t *testing.T) {
	run(t, func(f *fixture) {
		a := record("a", 2, 1, gossiping("web", ":80"))
		f.apply(a)
		demand := func(r *roster.Record, service string) (due time.Time) {
			f.locked(func() { due = f.catalog.DemandLocked(r, service) })
			return due
		}
		f.want("in the metadata", demand(a, "web").IsZero(), true)
		f.want("failed", demand(a.With(roster.Failed), "db").IsZero(), true)
		sleep(fetchDelay)
		f.want("queries", len(f.sent.take()), 0)

		f.want("time for two queries", time.Until(demand(a, "db")).Truncate(time.Second), 2*time.Second)
		sleep(fetchDelay)
		f.reply("a", offering("db", ":1"))
		f.want("fetched", demand(f.Roster.Current("a"), "db").IsZero(), true)
	})
}

func TestOnlyTheCurrentInstanceOfANameIsQueried(t *testing.T) {
	run(t, func(f *fixture) {
		older, newer := record("a", 2, 1), record("a", 3, 1)
		f.apply(newer, older)
		f.want("queried", f.takeOne().to, newer.Key)
		f.store(newer.With(roster.Failed))
		sleep(fetchDelay)
		f.want("queried after a failure", f.takeOne().to, older.Key)
		f.locked(func() { f.Roster.RemoveLocked(older) })
		sleep(time.Minute)
		f.want("queries after the removal", len(f.sent.take()), 0)
	}, prefetching)
}

func TestRepeatQueriesRestartsOnlyPendingFetches(t *testing.T) {
	run(t, func(f *fixture) {
		pending := record("a", 2, 1)
		f.apply(pending, record("b", 3, 0))
		f.store(record("c", 4, 1).With(roster.Failed))
		f.takeOne()
		f.catalog.RepeatQueries()
		sleep(fetchDelay)
		m := f.takeOne()
		f.want("query", []any{m.to, f.queryIn(m).Stream}, []any{pending.Key, false})
	}, prefetching)
}

func TestServiceIsFollowedByPrefetchingOrByItsWatcher(t *testing.T) {
	a := record("a", 2, 0, func(md *wirefmt.Metadata) { md.Services = map[string]string{"db": ":1", "web": ":1"} })
	wantFollows := func(f *fixture, r *roster.Record, service string, want bool) {
		f.Helper()
		f.locked(func() { f.want("follows "+service, f.catalog.FollowsLocked(r, service), want) })
	}
	run(t, func(f *fixture) {
		f.catalog.Watch("other")
		wantFollows(f, a, "db", true)
		wantFollows(f, a, "other", false)
	}, prefetching)
	run(t, func(f *fixture) {
		f.store(a)
		wantFollows(f, a, "db", false)
		f.catalog.Watch("db")
		wantFollows(f, a, "db", true)
		wantFollows(f, a, "web", false)
		wantFollows(f, record("a", 2, 0, gossiping("db", ":2")), "db", false)
	})
}
