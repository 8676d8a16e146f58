package topicdir

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
)

func randomText(rnd *rand.Rand, alphabet string) string {
	for {
		b := make([]byte, 1+rnd.IntN(4))
		for i := range b {
			b[i] = alphabet[rnd.IntN(len(alphabet))]
		}
		if pattern.Check(string(b)) == nil {
			return string(b)
		}
	}
}

func TestSearchesAgreeWithComparingAllPairs(t *testing.T) {
	rnd := testwait.Rand(t.Name())
	randomPattern := func() string { return randomText(rnd, "a!.*") } // '!' sorts before the star
	randomTopic := func() string { return randomText(rnd, "a!.") + []string{"", "", "*"}[rnd.IntN(3)] }
	x := newIndex()
	for range 3000 {
		node := wiring.TopicInstance{Name: "n", ID: rnd.Uint64N(20)}
		d := &wire.Declaration{Node: node, Patterns: make(map[string]uint64)}
		for range rnd.IntN(4) {
			d.Patterns[randomPattern()] = 1 + rnd.Uint64N(3)
			d.Topics = append(d.Topics, randomTopic())
		}
		slices.Sort(d.Topics)
		d.Topics = slices.Compact(d.Topics)
		x.Put(d)
		x.Remove(wiring.TopicInstance{Name: "n", ID: rnd.Uint64N(60)})

		p, topic := randomPattern(), randomTopic()
		publishers, subscribers := make(map[wiring.TopicInstance]struct{}), make(map[wiring.TopicInstance]uint64)
		for node := range x.Nodes() {
			if slices.ContainsFunc(x.Get(node).Topics, func(topic string) bool { return pattern.Overlaps(p, topic) }) {
				publishers[node] = struct{}{}
			}
			for p, revision := range x.Get(node).Patterns {
				if pattern.Overlaps(p, topic) {
					subscribers[node] = max(subscribers[node], revision)
				}
			}
		}
		if got := x.Publishers([]string{p}); !maps.Equal(got, publishers) {
			t.Fatalf("publishers of %q: got %v, want %v", p, got, publishers)
		}
		if got := x.Subscribers([]string{topic}); !maps.Equal(got, subscribers) {
			t.Fatalf("subscribers of %q: got %v, want %v", topic, got, subscribers)
		}
	}
}

func TestPutReportsChanges(t *testing.T) {
	x := newIndex()
	x.Put(&wire.Declaration{Patterns: map[string]uint64{"again": 1, "same": 2, "removed": 3}, Topics: []string{"a", "b"}})
	patterns, topics := x.Put(&wire.Declaration{Patterns: map[string]uint64{"again": 4, "same": 2, "added": 5}, Topics: []string{"b", "c"}})
	slices.Sort(patterns)
	if got := fmt.Sprint(patterns, topics); got != "[added again removed] [c]" {
		t.Errorf("got changes %s, want [added again removed] [c]", got)
	}
}

func TestSearchVisitsOnlyNearbyEntries(t *testing.T) {
	x := newIndex()
	for i := range uint64(10000) {
		x.Put(&wire.Declaration{
			Node:     wiring.TopicInstance{Name: "dev", ID: i},
			Patterns: map[string]uint64{fmt.Sprintf("config.dev-%d.*", i): 1},
			Topics:   []string{fmt.Sprintf("readings.dev-%d.*", i)},
		})
	}
	visited := 0
	for _, text := range []string{"config.dev-7.led", "config.dev-7.*", "readings.dev-7.heat", "alarms.*"} {
		x.patterns.visit(text, func(indexEntry) { visited++ })
		x.topics.visit(text, func(indexEntry) { visited++ })
	}
	if visited != 3 {
		t.Errorf("four searches have visited %d entries, want 3", visited)
	}
}
