package topicdir

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/google/btree"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/wiring"
)

// An index holds one declaration for each instance, and finds the publishers and subscribers that may match each other.
// The cost of a search depends on the entries that share a prefix with its text, not on their total number. Stored
// declarations must not be modified.
type index struct {
	declarations     map[wiring.TopicInstance]*wire.Declaration
	patterns, topics texts
}

func newIndex() *index {
	return &index{declarations: make(map[wiring.TopicInstance]*wire.Declaration), patterns: newTexts(), topics: newTexts()}
}

func (x *index) Get(node wiring.TopicInstance) *wire.Declaration { return x.declarations[node] }

func (x *index) Len() int { return len(x.declarations) }

func (x *index) Nodes() iter.Seq[wiring.TopicInstance] { return maps.Keys(x.declarations) }

// Put replaces the declaration of d.Node. It returns the patterns that were added, removed or subscribed to again, and
// the topics that were added.
func (x *index) Put(d *wire.Declaration) (patterns, topics []string) {
	before := cmp.Or(x.declarations[d.Node], new(wire.Declaration))
	x.declarations[d.Node] = d
	for p := range before.Patterns {
		if _, remains := d.Patterns[p]; !remains {
			x.patterns.remove(p, d.Node)
			patterns = append(patterns, p)
		}
	}
	for p, revision := range d.Patterns {
		if earlier, existed := before.Patterns[p]; !existed || earlier != revision {
			x.patterns.add(p, d.Node)
			patterns = append(patterns, p)
		}
	}
	for _, topic := range before.Topics {
		if _, remains := slices.BinarySearch(d.Topics, topic); !remains {
			x.topics.remove(topic, d.Node)
		}
	}
	for _, topic := range d.Topics {
		if _, existed := slices.BinarySearch(before.Topics, topic); !existed {
			x.topics.add(topic, d.Node)
			topics = append(topics, topic)
		}
	}
	return patterns, topics
}

func (x *index) Remove(node wiring.TopicInstance) {
	x.Put(&wire.Declaration{Node: node})
	delete(x.declarations, node)
}

// Subscribers returns the instances with a pattern that may match one of the topics, and the highest revision of those
// patterns.
func (x *index) Subscribers(topics []string) map[wiring.TopicInstance]uint64 {
	found := make(map[wiring.TopicInstance]uint64)
	for _, topic := range topics {
		x.patterns.visit(topic, func(e indexEntry) {
			if pattern.Overlaps(e.text, topic) {
				found[e.node] = max(found[e.node], x.declarations[e.node].Patterns[e.text])
			}
		})
	}
	return found
}

func (x *index) Publishers(patterns []string) map[wiring.TopicInstance]struct{} {
	found := make(map[wiring.TopicInstance]struct{})
	for _, p := range patterns {
		x.topics.visit(p, func(e indexEntry) {
			if pattern.Overlaps(p, e.text) {
				found[e.node] = struct{}{}
			}
		})
	}
	return found
}

type indexEntry struct {
	head, text string // head is the part of text before its first star
	node       wiring.TopicInstance
}

func newIndexEntry(text string, node wiring.TopicInstance) indexEntry {
	head, _ := pattern.Head(text)
	return indexEntry{head, text, node}
}

func (e indexEntry) hasStar() bool { return len(e.head) < len(e.text) }

type texts struct {
	tree    *btree.BTreeG[indexEntry]
	starred map[int]int // number of entries with a star, by head length
}

func newTexts() texts {
	isLess := func(a, b indexEntry) bool {
		if a.head != b.head {
			return a.head < b.head
		}
		return cmp.Or(cmp.Compare(a.text, b.text), cmp.Compare(a.node.ID, b.node.ID), cmp.Compare(a.node.Name, b.node.Name)) < 0
	}
	return texts{tree: btree.NewG(16, isLess), starred: make(map[int]int)}
}

func (t texts) add(text string, node wiring.TopicInstance) {
	e := newIndexEntry(text, node)
	if _, existed := t.tree.ReplaceOrInsert(e); !existed && e.hasStar() {
		t.starred[len(e.head)]++
	}
}

func (t texts) remove(text string, node wiring.TopicInstance) {
	if e, existed := t.tree.Delete(newIndexEntry(text, node)); existed && e.hasStar() {
		t.starred[len(e.head)]--
	}
}

// visit calls f for every entry that could overlap text, judging only by the parts before the first star.
func (t texts) visit(text string, f func(indexEntry)) {
	head, hasStar := pattern.Head(text)
	for length := range len(head) {
		if t.starred[length] > 0 {
			// Start after the entry that equals this prefix and has no star, because it cannot match a longer text.
			first := indexEntry{head: head[:length], text: head[:length] + "*"}
			t.visitWhile(first, f, func(e indexEntry) bool { return e.head == first.head })
		}
	}
	t.visitWhile(indexEntry{head: head}, f, func(e indexEntry) bool { return e.head == head || hasStar && strings.HasPrefix(e.head, head) })
}

func (t texts) visitWhile(first indexEntry, f func(indexEntry), isInRange func(indexEntry) bool) {
	t.tree.AscendGreaterOrEqual(first, func(e indexEntry) bool {
		if !isInRange(e) {
			return false
		}
		f(e)
		return true
	})
}
