package catalog

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/servicesync"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func providersOfLocked(w *Watcher) (providers []string) {
	for name, endpoint := range w.ProvidersLocked() {
		providers = append(providers, name+endpoint.URL[strings.LastIndex(endpoint.URL, ":"):])
	}
	slices.Sort(providers)
	return providers
}

// wantAfter runs change, and checks whether w was notified and which providers it has.
func (f *fixture) wantAfter(w *Watcher, change func(), isNotified bool, providers ...string) {
	f.Helper()
	next, notified := w.Next(), false
	change()
	select {
	case <-next:
		notified = true
	default:
	}
	f.want("notified", notified, isNotified)
	f.Roster.RLock()
	defer f.Roster.RUnlock()
	f.want("providers", providersOfLocked(w), providers)
}

func TestStoringARecordAndUpdatingWatchersAreAtomic(t *testing.T) {
	run(t, func(f *fixture) {
		w, _ := f.catalog.Watch("db")
		f.ObserveFirstUnlock(func() { f.Store(record("a", 2, 0, gossiping("db", ":1"))) }, func() {
			f.want("providers with the record", providersOfLocked(w), "[a:1]")
		})

		b := record("b", 3, 1)
		f.store(b)
		body, _ := offering("db", ":2").Answer(wirefmt.ServiceQuery{Token: 7, Owner: b.Instance})
		f.ObserveFirstUnlock(func() { f.want("error", f.catalog.storeServices(b, &servicesync.Answer{Body: body}), nil) }, func() {
			f.want("stored", f.Table.Get(b.Key).Offer("db"), ":2")
			f.want("providers with the fetched services", providersOfLocked(w), "[a:1 b:2]")
		})
	})
}

func TestFirstSnapshotAndLaterChangesAreAtomic(t *testing.T) {
	run(t, func(f *fixture) {
		f.store(record("a", 2, 0, gossiping("db", ":1")))
		f.ObserveFirstUnlock(func() { f.catalog.Watch("db") }, func() {
			var subscribed [][]string
			for w := range f.catalog.watchers {
				subscribed = append(subscribed, providersOfLocked(w))
			}
			f.want("providers of the subscribed watchers", subscribed, "[[a:1]]")
		})
	})
}

func TestWatcherIsNotifiedOnlyWhenProvidersChange(t *testing.T) {
	run(t, func(f *fixture) {
		a, moved := record("a", 2, 0, gossiping("db", ":1")), record("a", 2, 0, gossiping("db", ":2"))
		w, stop := f.catalog.Watch("db")
		f.wantAfter(w, func() { f.store(a) }, true, "a:1")
		f.wantAfter(w, func() { f.store(new(*a), record("b", 3, 0, gossiping("web", ":1"))) }, false, "a:1")
		f.wantAfter(w, func() { f.store(moved) }, true, "a:2")
		f.wantAfter(w, func() { f.store(moved.With(roster.Failed)) }, true)
		f.wantAfter(w, func() { f.store(a) }, true, "a:1")
		f.wantAfter(w, func() { f.locked(func() { f.Roster.RemoveLocked(a) }) }, true)
		stop()
		f.wantAfter(w, func() { f.store(a) }, false)
	})
}

func TestProviderRemainsDuringAFetch(t *testing.T) {
	run(t, func(f *fixture) {
		w, _ := f.catalog.Watch("db")
		f.wantAfter(w, func() { f.apply(record("a", 2, 1)) }, false)
		f.wantAfter(w, func() { f.reply("a", offering("db", ":1")) }, true, "a:1")
		f.wantAfter(w, func() { f.apply(record("a", 2, 2)) }, false, "a:1")
		f.wantAfter(w, func() { f.reply("a", offering("db", ":1", "db", ":2")) }, true, "a:2")
	})
}

func TestWithdrawalFromMetadataNeedsNoFetch(t *testing.T) {
	run(t, func(f *fixture) {
		f.apply(record("a", 2, 1, gossiping("db", ":1")))
		w, _ := f.catalog.Watch("db")
		f.wantAfter(w, func() {}, false, "a:1")
		f.wantAfter(w, func() { f.apply(record("a", 2, 2)) }, true) // the query is never answered
	})
}

func TestWatcherIsNotifiedWhenAnOverdueFetchFinishes(t *testing.T) {
	run(t, func(f *fixture) {
		w, _ := f.catalog.Watch("db")
		f.apply(record("a", 2, 1))
		f.wantAfter(w, func() { f.reply("a", offering("web", ":1")) }, false)

		f.apply(record("a", 2, 2))
		f.takeOne()
		sleep(3 * time.Second)
		f.wantAfter(w, func() { f.store(new(*f.Roster.Current("a"))) }, false)
		f.wantAfter(w, func() { f.reply("a", offering("web", ":1", "web", ":2")) }, true)
		f.want("pending fetches", len(w.due), 0)
	})
}

func TestManyWatchersShareOneFetch(t *testing.T) {
	run(t, func(f *fixture) {
		watchers, stops := make([]*Watcher, 200), make([]func(), 200)
		var pairs []string
		for i := range watchers {
			watchers[i], stops[i] = f.catalog.Watch(fmt.Sprint("service", i))
			pairs = append(pairs, fmt.Sprint("service", i), fmt.Sprint(":", 20000+i))
		}
		f.apply(record("a", 2, 200))
		f.reply("a", offering(pairs...))
		for i, w := range watchers {
			f.wantAfter(w, stops[i], false, fmt.Sprint("a:", 20000+i))
		}
		f.want("remaining watchers", len(f.catalog.watchers), 0)
	})
}

func TestDeadlineIsOverdueOnceItIsReached(t *testing.T) {
	run(t, func(f *fixture) {
		f.want("none, future, now", []bool{IsOverdue(time.Time{}), IsOverdue(time.Now().Add(1)), IsOverdue(time.Now())}, "[false false true]")
	})
}
