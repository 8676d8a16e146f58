package roster_test

import (
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

type metadata = wirefmt.Metadata

type fixture struct {
	*roster.Roster
	t    *testing.T
	node *parttest.Node
}

// run runs test in a bubble, on the fifth instance of a node named "self", which has the role in self.
func run(t *testing.T, self metadata, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		self.Name, self.Instance = "self", 5
		node := parttest.Start(t, signed(self, 1))
		test(&fixture{node.Roster, t, node})
	})
}

// signed returns a record whose epoch equals its instance number, which is 1 by default.
func signed(md metadata, stamp uint64) *roster.Record {
	md.Instance = max(md.Instance, 1)
	md.Epoch = md.Instance
	return parttest.Signed(md, stamp)
}

func member(name string) *roster.Record   { return signed(metadata{Name: name}, 1) }
func leaf(name string) *roster.Record     { return signed(metadata{Name: name, Leaf: true}, 1) }
func observer(name string) *roster.Record { return signed(metadata{Name: name, Observer: true}, 1) }

func instance(name string, number uint64) *roster.Record {
	return signed(metadata{Name: name, Instance: number}, 1)
}

func unsigned(r *roster.Record) *roster.Record {
	r.Seal, r.Stamp = nil, 0
	return r
}

func (f *fixture) locked(do func()) {
	f.Lock()
	defer f.Unlock()
	do()
}

func (f *fixture) apply(r *roster.Record) { f.locked(func() { f.ApplyLocked(r) }) }

func (f *fixture) want(what string, got, want any) {
	f.t.Helper()
	if got != want {
		f.t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// readAtNextUnlock starts a reader that gets the lock as soon as the caller releases it.
func (f *fixture) readAtNextUnlock(read func()) {
	go func() {
		f.RLock()
		defer f.RUnlock()
		read()
	}()
	for range 100 {
		runtime.Gosched()
	}
}

func isSignaled(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// names returns the sorted names of the records.
func names(records []*roster.Record) string {
	var all []string
	for _, r := range records {
		all = append(all, r.Name)
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

// collect returns a pointer to the events that feed publishes from now on.
func collect[T any](feed *roster.Feed[T]) *[]T {
	var events []T
	feed.Subscribe(func(event T) { events = append(events, event) })
	return &events
}

func TestCountsFollowTheLiveInstances(t *testing.T) {
	run(t, metadata{Leaf: true}, func(f *fixture) {
		f.want("leaf", f.IsLeaf(), true)
		f.want("gossiping without members", f.Gossiping(), int64(1))
		f.want("alone", f.IsAlone(), true)
		f.node.Store(member("a"))
		f.want("alone with a peer", f.IsAlone(), false)
		f.node.Store(leaf("b"), member("c"), member("d").With(roster.Failed))
		f.want("gossiping", f.Gossiping(), int64(2))
		f.want("living", f.Living(), 4)
		f.want("still a leaf", f.IsLeaf(), true)
	})
}

func TestIsolationEndsWithEachFirstLivePeer(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		firstPeers := collect(&f.FirstPeers)
		var joined time.Time
		for _, step := range []struct {
			r    *roster.Record
			ends bool
		}{
			{member("a").With(roster.Failed), false},
			{member("a"), true},
			{member("a"), false},
			{member("a").With(roster.Failed), false},
			{leaf("b"), true},
		} {
			time.Sleep(time.Second)
			f.node.Store(step.r)
			if step.ends {
				joined = time.Now()
			}
			f.want("ends isolation", slices.Contains(*firstPeers, step.r), step.ends)
			f.want("joined at", f.JoinedAtLocked(), joined)
		}
	})
}

func TestOnlyALiveListedPeerCountsAsMet(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		f.node.Store(f.Self().With(roster.Alive), observer("o"), member("a").With(roster.Failed))
		f.want("met", f.HasMetPeer(), false)
		f.node.Store(member("a"), member("a").With(roster.Left))
		f.want("met a peer that has left since", f.HasMetPeer(), true)
		f.want("only member", f.OnlyMemberLocked(), "")
	})
}

func TestObserverHasMetAPeerAfterASecondMemberOrAConfirmation(t *testing.T) {
	for _, meet := range []func(*fixture){(*fixture).ConfirmOnlyMember, func(f *fixture) { f.node.Store(member("b")) }} {
		run(t, metadata{Observer: true}, func(f *fixture) {
			f.node.Store(member("a"), instance("a", 2))
			f.want("only member", f.OnlyMemberLocked(), "a")
			f.want("met one member", f.HasMetPeer(), false)
			version := f.Version()
			meet(f)
			f.want("met", f.HasMetPeer(), true)
			f.want("version", f.Version(), version+1)
		})
	}
}

func TestWhichChangesWakeReadersAndOutdateResults(t *testing.T) {
	for _, c := range []struct {
		name            string
		do              func(f *fixture)
		wakes, advances bool
	}{
		{"Wake", (*fixture).Wake, true, false},
		{"Invalidate", (*fixture).Invalidate, true, true},
		{"a member", func(f *fixture) { f.node.Store(member("b")) }, true, true},
		{"an observer", func(f *fixture) { f.node.Store(observer("b")) }, false, true},
		{"a removal", func(f *fixture) { f.locked(func() { f.RemoveLocked(member("a")) }) }, true, true},
		{"an expiry", func(f *fixture) { f.locked(func() { f.ExpireLocked(time.Hour, 0) }) }, false, true},
		{"no expiry", func(f *fixture) { f.locked(func() { f.ExpireLocked(0, time.Hour) }) }, false, false},
	} {
		run(t, metadata{}, func(f *fixture) {
			f.node.Store(member("a").With(roster.Failed))
			time.Sleep(time.Second)
			version, changed, advanced := f.Version(), f.NextChange(), f.NextVersion()
			c.do(f)
			f.want(c.name+" wakes readers", isSignaled(changed), c.wakes)
			f.want(c.name+" signals a version", isSignaled(advanced), c.advances)
			f.want(c.name+" increases the version", f.Version() > version, c.advances)
			f.want("counter", f.Counter().Load(), f.Version())
		})
	}
}
