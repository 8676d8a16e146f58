package topicdir

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/wiring"
)

// addLeaves connects leaves that publish and subscribe to one topic.
func addLeaves(net *network, h *node, count int, topic string) {
	for i := range count {
		r := newRecord(fmt.Sprint("leaf", i), leaf)
		for _, n := range net.nodes {
			n.store(r)
		}
		declaration := wire.Declaration{Node: instanceOf(r), Version: 1, Revision: 1, Patterns: map[string]uint64{topic: 1}, Topics: []string{topic}}
		net.accept(h, r).toHome(wire.FrameDeclare, declaration.Append(nil))
		net.links = net.links[:len(net.links)-1] // nobody reads their frames
	}
}

func TestAnswerFollowsAllSubscribersAtAnySize(t *testing.T) {
	for _, count := range []int{1, wire.MaxTopicBatch - 1, wire.MaxTopicBatch, wire.MaxTopicBatch + 1, 2*wire.MaxTopicBatch + 1} {
		simulate(t, func(t *testing.T, net *network) {
			h, asker := net.add("home", home), net.add("asker", leaf)
			net.introduce()
			addLeaves(net, h, count, "orders")
			asker.DeclareTopics([]string{"orders"}, 0)
			l := net.connect(asker, h)
			s := asker.find(wiring.TopicQuery{Patterns: []string{"orders"}, Timeout: searchTimeout})
			for l.deliverUp() {
			}
			for !s.isDone() && (l.write() > 0 || l.deliverDown()) {
			}
			publishers := slices.Compact(namesOf(s.result.Publishers))
			if subscribers := asker.knownSubscribers(); len(publishers) != count || len(s.result.Publishers) != count || len(subscribers) != count {
				t.Errorf("got %d publishers and %d subscribers, want %d of each", len(s.result.Publishers), len(subscribers), count)
			}
		})
	}
}

func TestBarrierFollowsTheMemberListAndAllDeclarations(t *testing.T) {
	const leaves = 60
	topic := strings.Repeat("t", 200)
	simulate(t, func(t *testing.T, net *network) {
		h, m := net.add("home", home), net.add("member", member)
		net.introduce()
		addLeaves(net, h, leaves, topic)
		l := net.connect(m, h)
		s := m.find(wiring.TopicQuery{Patterns: []string{topic}, Timeout: searchTimeout})
		l.isBehind = true
		net.drain()
		if s.isDone() {
			t.Fatal("the home returned the barrier before it had sent the member list")
		}
		l.isBehind = false
		l.isWoken.Store(true)
		if size := l.write(); size < batchBytes || size > batchBytes+4*len(topic) {
			t.Errorf("the first batch has %d bytes, want about %d", size, batchBytes)
		}
		net.drain()
		if !s.isComplete() || len(s.result.Publishers) != leaves {
			t.Errorf("got %d publishers and Missing %v, want all %d", len(s.result.Publishers), s.result.Missing, leaves)
		}
	})
}

func TestHomeLimitsTheSearchesOfAClientThatDoesNotRead(t *testing.T) {
	simulate(t, func(t *testing.T, net *network) {
		l := net.accept(net.add("home", home), newRecord("leaf", leaf))
		for round := range 2 {
			for number := range uint64(2 * maxClientSearches) {
				l.toHome(wire.FrameFind, wire.Find{Number: number + 1}.Append(nil))
			}
			l.down = nil
			net.drain()
			if answers := parseAll(t, l.down, wire.FrameFindResult, wire.ParseFindResult); len(answers) != maxClientSearches {
				t.Errorf("round %d got %d answers, want %d", round, len(answers), maxClientSearches)
			}
		}
	})
}

func TestClientCanDeclareOnlyItself(t *testing.T) {
	simulate(t, func(t *testing.T, net *network) {
		h, r := net.add("home", home), newRecord("leaf", leaf)
		replaced, l := net.accept(h, r), net.accept(h, r)
		forged := wire.Declaration{Node: wiring.TopicInstance{Name: "other", ID: 1}, Version: 1}
		if err := h.ClientFrame(clientEnd{l}, wire.FrameDeclare, forged.Append(nil)); err == nil || h.stored(forged.Node) != nil {
			t.Errorf("the declaration of another instance got %v, want it rejected", err)
		}
		if err := h.ClientFrame(clientEnd{l}, wire.FrameDeclare, []byte("?")); err == nil {
			t.Error("a malformed declaration was accepted")
		}
		own := wire.Declaration{Node: instanceOf(r), Version: 1, Lease: time.Minute}
		replaced.toHome(wire.FrameDeclare, own.Append(nil))
		if got := h.stored(own.Node); got != nil {
			t.Errorf("a replaced connection stored %+v, want nothing", got)
		}
		l.toHome(wire.FrameDeclare, own.Append(nil))
		if got := h.stored(own.Node); got == nil || got.Lease != 0 {
			t.Errorf("got %+v, want the declaration without its lease, which only observers have", got)
		}
	})
}

// A leaf that is too opaque to declare counts as a possible publisher and subscriber.
func TestOpaqueLeafIsKnownEverywhere(t *testing.T) {
	for _, isLinkedFirst := range []bool{true, false} {
		simulate(t, func(t *testing.T, net *network) {
			near, far, asker := net.add("near", home), net.add("far", home), net.add("asker", leaf)
			net.introduce()
			opaque := offeringTopics(newRecord("opaque", leaf))
			near.store(opaque)
			far.store(opaque)
			asker.DeclareTopics([]string{"orders"}, 0)
			net.connect(near, far)
			net.connect(asker, far)
			if isLinkedFirst {
				net.connect(far, near)
				net.drain()
			}
			acceptOpaque(net, near, opaque)
			if !isLinkedFirst {
				net.connect(far, near)
			}
			net.drain()
			if _, isKnown := asker.knownSubscribers()[instanceOf(opaque)]; !isKnown || far.Covers(instanceOf(opaque)) {
				t.Errorf("the publisher knows %v, want the opaque leaf, which must not be covered", asker.subscribers)
			}
			if view := asker.currentView(); view.HasOpaqueNodes {
				t.Errorf("the view before a search is %+v, want no opaque nodes yet", view)
			}
			s := asker.find(wiring.TopicQuery{Undeclared: true, Timeout: searchTimeout})
			net.drain()
			if view := asker.currentView(); !s.isComplete() || !view.HasOpaqueNodes || view.HasOpaqueMembers || !slices.Equal(namesOf(s.result.Publishers), []string{"opaque"}) {
				t.Errorf("got the view %+v and the result %+v, want the opaque leaf in both", view, s.result)
			}
		})
	}
}

func TestLeavesLearnOfOpaqueMembersWithoutASearch(t *testing.T) {
	simulate(t, func(t *testing.T, net *network) {
		h, l := net.add("home", home), net.add("leaf", leaf)
		net.introduce()
		net.connect(l, h)
		net.drain()
		opaque := newRecord("opaque", member)
		acceptOpaque(net, h, opaque)
		for _, r := range []*roster.Record{opaque, opaque.With(roster.Failed), opaque, opaque.With(roster.Left)} {
			h.store(r)
			net.drain()
			if got := l.currentView().HasOpaqueMembers; got != r.Alive() {
				t.Errorf("opaque member is %s: got HasOpaqueMembers %v, want %v", r.Status, got, r.Alive())
			}
		}
	})
}

func TestObserversReceiveFailedSubscribers(t *testing.T) {
	want := []string{"alive", "connected", "failed", "home"}
	simulate(t, func(t *testing.T, net *network) {
		h := net.add("home", home)
		patterns := map[string]uint64{"orders": 1}
		h.DeclarePatterns(1, patterns)
		for _, name := range []string{"alive", "connected", "failed"} {
			r := newRecord(name, leaf)
			l := net.accept(h, r)
			l.toHome(wire.FrameDeclare, wire.Declaration{Node: instanceOf(r), Version: 1, Revision: 1, Patterns: patterns}.Append(nil))
			if name != "alive" {
				r = r.With(roster.Failed)
			}
			h.store(r)
			if name != "connected" {
				net.drop(l)
			}
		}
		r := newRecord("observer", observer)
		l := net.accept(h, r)
		l.toHome(wire.FrameDeclare, wire.Declaration{Node: instanceOf(r), Version: 1, Topics: []string{"orders"}}.Append(nil))
		net.drain()
		var got []string
		for _, s := range slices.Concat(parseAll(t, l.down, wire.FrameSubscribers, wire.ParseSubscribers)...) {
			got = append(got, s.Name)
		}
		if !slices.Equal(sorted(got), want) {
			t.Errorf("the observer got %v, want %v", got, want)
		}
	})
}

// acceptOpaque links a home to a client that subscribes without using the directory.
func acceptOpaque(net *network, home *node, client *roster.Record) {
	net.accept(home, client).toHome(wire.FrameDeclare, wire.Declaration{Node: instanceOf(client), Version: 1, IsOpaque: true}.Append(nil))
}
