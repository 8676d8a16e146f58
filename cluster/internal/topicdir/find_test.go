package topicdir

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/wiring"
)

const searchTimeout = time.Second

func sorted(names []string) []string { return slices.Sorted(slices.Values(names)) }

// A search finishes as soon as all homes have returned its barrier. Otherwise it finishes at its deadline and reports
// the missing homes.
func TestMemberWaitsForEveryLiveHome(t *testing.T) {
	states := []string{"responsive", "silent", "unconnected", "failed", "no home"}
	checkProperty(t, 100, func(t *rapid.T, net *network) {
		n := net.add("self", member)
		n.store(newRecord("impostor", home))
		var responsive []*link
		var lacking []string
		for i, state := range rapid.SliceOfN(rapid.SampledFrom(states), 0, 4).Draw(t, "homes") {
			r := newRecord(fmt.Sprint("home", i), home)
			switch state {
			case "responsive":
				responsive = append(responsive, net.dial(n, r))
			case "silent":
				net.dial(n, r)
			case "failed":
				r = r.With(roster.Failed)
			case "no home":
				r = newRecord(r.Name, member)
			}
			n.store(r)
			if state == "silent" || state == "unconnected" {
				lacking = append(lacking, r.Name)
			}
		}

		var searches []*search
		var limits []time.Duration
		for _, asked := range rapid.SliceOfN(rapid.SampledFrom([]time.Duration{searchTimeout, 3 * searchTimeout, time.Hour}), 1, 3).Draw(t, "timeouts") {
			searches = append(searches, n.find(wiring.TopicQuery{Timeout: asked}))
			limits = append(limits, min(asked, maxSearchTimeout))
		}
		// The first search has its own barrier, and the others share the second.
		for round := range min(2, len(searches)) {
			if len(responsive) > 0 && searches[round].isDone() {
				t.Fatalf("search %d finished before its barrier was returned", round)
			}
			for _, l := range responsive {
				barriers := parseAll(t, l.up, wire.FrameBarrier, wire.ParseBarrier)
				if len(barriers) != round+1 {
					t.Fatalf("a home got %d barriers, want %d", len(barriers), round+1)
				}
				l.toClient(wire.FrameBarrier, (barriers[round] + 100).Append(nil)) // a home cannot acknowledge future barriers
			}
		}
		time.Sleep(maxSearchTimeout)
		settle()
		for i, s := range searches {
			want := limits[i]
			if len(lacking) == 0 {
				want = 0
			}
			if !s.isDone() || s.took.Round(searchTimeout/10) != want || !slices.Equal(sorted(s.result.Missing), lacking) {
				t.Fatalf("search %d: got %+v, want Missing %v after %v", i, *s, lacking, want)
			}
		}
	})
}

// The test acts as the homes of a leaf or an observer.
func TestClientUsesMostCompleteAnswer(t *testing.T) {
	names := []string{"home0", "home1", "home2"}
	subset := rapid.SliceOfDistinct(rapid.SampledFrom(names), rapid.ID)
	checkProperty(t, 200, func(t *rapid.T, net *network) {
		kind := rapid.SampledFrom([]role{leaf, observer}).Draw(t, "role")
		n := net.add("self", kind)
		for i, name := range names {
			n.store(newRecord(name, home))
			net.dial(n, newRecord(name, home)).roundTrip = time.Duration(i) * 50 * time.Millisecond
		}
		s := n.find(wiring.TopicQuery{Patterns: []string{"orders"}, Timeout: searchTimeout})

		best := wiring.TopicResult{Missing: names, IsCutOff: true}
		for _, l := range net.links {
			finds := parseAll(t, l.up, wire.FrameFind, wire.ParseFind)
			if len(finds) != 1 || l.up[0].kind != wire.FrameDeclare || l.checks != 1 {
				t.Fatalf("a home got the frames %v and %d checks, want a declaration, one search and one check", l.up, l.checks)
			}
			answer := wire.FindResult{Number: finds[0].Number, Included: subset.Draw(t, "included"), IsLast: rapid.Bool().Draw(t, "is whole")}
			missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(answer.Included, name) })
			answer.Missing = missing[:rapid.IntRange(0, len(missing)).Draw(t, "known to be lacking")]
			l.toClient(wire.FrameFindResult, answer.Append(nil))
			if answer.IsLast && (best.IsCutOff || len(missing) < len(best.Missing)) {
				best = wiring.TopicResult{Missing: missing}
			}
			if s.isDone() != (len(best.Missing) == 0) {
				t.Fatalf("got done %v, but the best answer is missing %v", s.isDone(), best.Missing)
			}
		}
		limit := searchTimeout + answerTime + 400*time.Millisecond
		time.Sleep(limit)
		settle()
		if !s.isDone() || len(s.result.Missing) != len(best.Missing) || s.result.IsCutOff != best.IsCutOff || len(best.Missing) > 0 && s.took != limit {
			t.Fatalf("got %+v, want %+v within %v", *s, best, limit)
		}
	})
}

func TestUnansweredSearchReportsMissingHomes(t *testing.T) {
	tests := map[string]struct {
		role    role
		prepare func(*network, *node)
		lacking []string
	}{
		"a member without homes": {member, func(*network, *node) {}, nil},
		"a new leaf":             {leaf, func(*network, *node) {}, []string{wiring.UnknownHomes}},
		"a leaf that has lost its homes": {leaf, func(_ *network, n *node) {
			n.store(n.record().WithHomeList(wire.HomeList{Homes: []string{"lost"}}))
		}, []string{"lost"}},
		"a former leaf": {member, func(_ *network, n *node) {
			n.isIsolated = true
			n.store(n.record())
		}, []string{wiring.UnknownHomes}},
		"an observer of an unconnected home": {observer, func(_ *network, n *node) { n.store(newRecord("home", home)) }, []string{"home"}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, net *network) {
				n := net.add("self", tt.role)
				tt.prepare(net, n)
				if got := n.Find(t.Context(), wiring.TopicQuery{Timeout: searchTimeout}); !slices.Equal(got.Missing, tt.lacking) {
					t.Errorf("got Missing %v, want %v", got.Missing, tt.lacking)
				}
			})
		})
	}
}

func TestCancelledSearchOfAMemberIsIncomplete(t *testing.T) {
	simulate(t, func(t *testing.T, net *network) {
		n := net.add("self", member)
		n.store(newRecord("home", home))
		ctx, cancel := context.WithTimeout(t.Context(), searchTimeout/2)
		defer cancel()
		if got := n.Find(ctx, wiring.TopicQuery{Timeout: searchTimeout}); !got.IsCutOff || len(got.Missing) == 0 {
			t.Errorf("got %+v, want an incomplete result", got)
		}
	})
}

// The test checks which members delay a leaf's search, and for how long.
func TestHomeWaitsForMembersThatCanDeclare(t *testing.T) {
	states := []string{"declared", "undeclared", "failed"}
	ages := rapid.SampledFrom([]time.Duration{0, declareTime / 2, declareTime})
	checkProperty(t, 100, func(t *rapid.T, net *network) {
		h, asker := net.add("home", home), net.add("leaf", leaf)
		net.introduce()
		net.connect(asker, h)
		time.Sleep(ages.Draw(t, "age of the home"))
		var lacking []string
		var hasOpaque bool
		for i, state := range rapid.SliceOfN(rapid.SampledFrom(states), 1, 3).Draw(t, "members") {
			r := newRecord(fmt.Sprint("member", i), member)
			switch state {
			case "declared":
				net.accept(h, r).toHome(wire.FrameDeclare, wire.Declaration{Node: instanceOf(r), Version: 1}.Append(nil))
			case "undeclared":
				lacking = append(lacking, r.Name)
			case "failed":
				r = r.With(roster.Failed)
			}
			h.store(r)
		}
		age := ages.Draw(t, "age of the members")
		time.Sleep(age)
		if age >= declareTime && len(lacking) > 0 {
			lacking, hasOpaque = nil, true
		}

		own := h.find(wiring.TopicQuery{Timeout: searchTimeout})
		s := asker.find(wiring.TopicQuery{Timeout: searchTimeout})
		net.drain()
		if !own.isComplete() || s.isDone() != (len(lacking) == 0) {
			t.Fatalf("got %+v for the home and %+v for the leaf; want only the leaf to wait, for %v", *own, *s, lacking)
		}
		time.Sleep(searchTimeout)
		net.drain()
		time.Sleep(answerTime) // the leaf waits for a better answer
		settle()
		if !s.isDone() || s.result.IsCutOff || !slices.Equal(sorted(s.result.Missing), lacking) {
			t.Fatalf("got %+v, want an answer with Missing %v", *s, lacking)
		}
		if view := asker.currentView(); view.HasOpaqueMembers != hasOpaque || view.HasOpaqueNodes != hasOpaque {
			t.Fatalf("the leaf's view is %+v, want opaque members: %v", view, hasOpaque)
		}
	})
}

func TestMemberDeclarationCompletesWaitingSearch(t *testing.T) {
	simulate(t, func(t *testing.T, net *network) {
		h, asker, late := net.add("home", home), net.add("leaf", leaf), net.add("member", member)
		net.introduce()
		late.DeclareTopics([]string{"orders"}, 0)
		net.connect(asker, h)
		s := asker.find(wiring.TopicQuery{Patterns: []string{"orders"}, Timeout: searchTimeout})
		net.drain()
		net.connect(late, h)
		net.drain()
		if !s.isComplete() || !slices.Equal(s.result.Publishers, []wiring.TopicInstance{late.self}) {
			t.Errorf("got %+v, want a complete result with the member", *s)
		}
	})
}

// Only publishers wait, and only for a leaf that had subscribed.
func TestRestartedHomeWaitsForFormerSubscribers(t *testing.T) {
	queries := []wiring.TopicQuery{{}, {Patterns: []string{"orders"}}, {Undeclared: true}}
	events := []string{"nothing", "is listed", "declares", "fails", "stays away"}
	checkProperty(t, 300, func(t *rapid.T, net *network) {
		h := net.add("home", home)
		kind := rapid.SampledFrom([]role{leaf, leaf, member}).Draw(t, "role")
		r, hadSubscribed := newRecord("former", kind), rapid.IntRange(0, 3).Draw(t, "had subscribed") < 3
		if hadSubscribed {
			r = offeringTopics(r)
		}
		saved := wire.Declaration{Node: instanceOf(r), Revision: 1, Patterns: map[string]uint64{"orders": 1}}
		h.locked(func() { h.RestoreSubscriptionsLocked(saved.Append(nil)) })
		presumed := r.With(roster.Failed)
		presumed.Presumed = true
		h.store(presumed)

		event := rapid.SampledFrom(events).Draw(t, "event")
		switch event {
		case "is listed":
			h.store(r)
		case "declares":
			h.store(r)
			net.accept(h, r).toHome(wire.FrameDeclare, wire.Declaration{Node: saved.Node, Version: 1}.Append(nil))
		case "fails":
			h.store(r.With(roster.Failed))
		case "stays away":
			time.Sleep(reconnectTime)
		}
		number := rapid.IntRange(0, len(queries)-1).Draw(t, "query")
		query := queries[number]
		query.Timeout = searchTimeout
		waits := number == 0 && kind == leaf && hadSubscribed && (event == "nothing" || event == "is listed")
		if got := h.Find(t.Context(), query); slices.Contains(got.Missing, "home") != waits {
			t.Fatalf("got Missing %v, want the home listed: %v", got.Missing, waits)
		}
	})
}

func TestClientLimitsWhatAHomeCanMakeItStore(t *testing.T) {
	simulate(t, func(t *testing.T, net *network) {
		n := net.add("self", leaf)
		l := net.dial(n, newRecord("home", home))
		n.find(wiring.TopicQuery{Timeout: searchTimeout})
		number := parseAll(t, l.up, wire.FrameFind, wire.ParseFind)[0].Number
		for _, kind := range []byte{wire.FrameSubscribers, wire.FrameFindResult} {
			var stored int
			var err error
			for err == nil && stored <= maxTopicMatches {
				var subscribers wire.Subscribers
				found := wire.FindResult{Number: number}
				for id := range uint64(wire.MaxTopicBatch) {
					i := wiring.TopicInstance{Name: "n", ID: uint64(stored) + id + 1}
					subscribers, found.Publishers = append(subscribers, wire.Subscriber{TopicInstance: i}), append(found.Publishers, i)
				}
				body := found.Append(nil)
				if kind == wire.FrameSubscribers {
					body = subscribers.Append(nil)
				}
				if err = n.HomeFrame(homeEnd{l}, kind, body); err == nil {
					stored += wire.MaxTopicBatch
				}
			}
			if !errors.Is(err, errTooManyMatches) || stored != maxTopicMatches {
				t.Errorf("frames of kind %d: got %v after %d matches, want an error after %d", kind, err, stored, maxTopicMatches)
			}
		}
	})
}

func TestSearchReturnsOnlyNodesThatCanBeContacted(t *testing.T) {
	for _, isOpaque := range []bool{true, false} {
		for _, state := range []string{"alive", "failed", "forgotten", "unlisted", "unlisted but connected"} {
			simulate(t, func(t *testing.T, net *network) {
				h, r := net.add("home", home), newRecord("leaf", leaf)
				l := net.accept(h, r)
				l.toHome(wire.FrameDeclare, wire.Declaration{Node: instanceOf(r), Version: 1, IsOpaque: isOpaque, Topics: []string{"orders"}}.Append(nil))
				if state != "unlisted but connected" {
					net.drop(l)
				}
				switch state {
				case "alive":
					h.store(r)
				case "failed", "forgotten":
					failed := r.With(roster.Failed)
					failed.Forgotten = state == "forgotten"
					h.store(failed)
				}
				want := state == "alive" || !isOpaque && (state == "failed" || state == "unlisted but connected")
				got := h.Find(t.Context(), wiring.TopicQuery{Patterns: []string{"orders"}, Undeclared: true})
				if isFound := len(got.Publishers) > 0; isFound != want {
					t.Errorf("leaf that is %s (opaque: %v): got found %v, want %v", state, isOpaque, isFound, want)
				}
			})
		}
	}
}
