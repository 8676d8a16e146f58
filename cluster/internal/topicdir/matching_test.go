package topicdir

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/wiring"
)

var (
	allTopics   = []string{"orders.new", "orders.paid", "prices"}
	allPatterns = []string{"orders.new", "orders.*", "prices", "other"}
)

const observerLease = time.Minute

func matches(pattern, topic string) bool {
	prefix, isPrefix := strings.CutSuffix(pattern, "*")
	return pattern == topic || isPrefix && strings.HasPrefix(topic, prefix)
}

// neededRevision returns the highest revision of the patterns that match one of the topics, or 0.
func neededRevision(patterns map[string]uint64, topics []string) (highest uint64) {
	for pattern, revision := range patterns {
		if slices.ContainsFunc(topics, func(topic string) bool { return matches(pattern, topic) }) {
			highest = max(highest, revision)
		}
	}
	return highest
}

// A user drives a node as package pubsub does: it declares a change, and then searches.
type user struct {
	*node
	role role

	revision uint64
	patterns map[string]uint64
	topics   []string

	pastPatterns map[string]uint64
	pastTopics   []string

	subscribing, publishing *search                         // the searches of the latest changes
	knownAtFinish           map[wiring.TopicInstance]uint64 // the known subscribers when the publishing search finished
	versions                map[wiring.TopicInstance]uint64 // of the stored declarations
}

// A fleet is the model, which records what each user has declared.
type fleet struct {
	*network
	users []*user
}

// newFleet returns two homes, a member, an observer and three leaves, each of which has one home or both.
func newFleet(t *rapid.T, net *network) *fleet {
	f := &fleet{network: net}
	for i, r := range []role{home, home, member, observer, leaf, leaf, leaf} {
		n := net.add(string(r)+string(rune('a'+i)), r)
		f.users = append(f.users, &user{node: n, role: r, pastPatterns: make(map[string]uint64), versions: make(map[wiring.TopicInstance]uint64)})
	}
	net.introduce()
	for _, u := range f.users {
		homes := f.users[:2]
		if u.role == leaf {
			homes = rapid.SampledFrom([][]*user{homes, homes[:1], homes[1:]}).Draw(t, "homes")
		}
		for _, h := range homes {
			if h != u {
				net.connect(u.node, h.node)
			}
		}
	}
	return f
}

func (f *fleet) subscribe(t *rapid.T) {
	u := rapid.SampledFrom(f.users).Filter(func(u *user) bool { return u.role != observer }).Draw(t, "subscriber")
	u.revision++
	u.patterns = make(map[string]uint64)
	for _, pattern := range rapid.SliceOfN(rapid.SampledFrom(allPatterns), 0, 2).Draw(t, "patterns") {
		u.patterns[pattern] = u.revision
	}
	maps.Copy(u.pastPatterns, u.patterns)
	u.DeclarePatterns(u.revision, maps.Clone(u.patterns))
	u.subscribing = u.find(wiring.TopicQuery{Patterns: slices.Sorted(maps.Keys(u.patterns)), Timeout: maxSearchTimeout})
}

func (f *fleet) publish(t *rapid.T) {
	u := rapid.SampledFrom(f.users).Draw(t, "publisher")
	u.topics = rapid.SliceOfNDistinct(rapid.SampledFrom(allTopics), 0, 2, rapid.ID).Draw(t, "topics")
	u.pastTopics = append(u.pastTopics, u.topics...)
	var lease time.Duration
	if u.role == observer {
		lease = observerLease
	}
	u.DeclareTopics(slices.Clone(u.topics), lease)
	u.publishing, u.knownAtFinish = u.find(wiring.TopicQuery{Timeout: maxSearchTimeout}), nil
}

// deliver moves frames on the links of a random subset, so that the others fall behind.
func (f *fleet) deliver(t *rapid.T) {
	active := rapid.Uint32().Draw(t, "active directions")
	for range rapid.IntRange(1, 6).Draw(t, "rounds") {
		for i, l := range f.links {
			if active>>(2*i)&1 == 0 && l.deliverUp() {
				f.check(t)
			}
			l.write()
			if active>>(2*i+1)&1 == 0 && l.deliverDown() {
				f.check(t)
			}
		}
	}
}

// reconnect replaces a link. Package pubsub searches again after an interruption, so earlier results no longer count.
func (f *fleet) reconnect(t *rapid.T) {
	l := f.links[rapid.IntRange(0, len(f.links)-1).Draw(t, "link")]
	if rapid.Bool().Draw(t, "the home notices late") {
		defer f.drop(l)
	} else {
		f.drop(l)
	}
	f.connect(l.client, l.home)
	for _, u := range f.users {
		u.subscribing, u.publishing = nil, nil
	}
}

// pairs calls visit for each subscriber and publisher that rely on the directory. Members find each other without it.
func (f *fleet) pairs(visit func(subscriber, publisher *user)) {
	for _, s := range f.users {
		for _, p := range f.users {
			if s != p && (s.role == leaf || p.role == leaf || p.role == observer) {
				visit(s, p)
			}
		}
	}
}

// check verifies what must hold at every moment.
func (f *fleet) check(t *rapid.T) {
	for _, u := range f.users {
		if u.publishing != nil && u.publishing.isDone() && u.knownAtFinish == nil {
			u.knownAtFinish = u.knownSubscribers()
		}
		for _, other := range f.users {
			if stored := u.stored(other.self); stored != nil {
				if stored.Version < u.versions[other.self] {
					t.Fatalf("%s replaced version %d of %s by %d", u.self.Name, u.versions[other.self], other.self.Name, stored.Version)
				}
				u.versions[other.self] = stored.Version
			}
		}
	}
	f.pairs(func(s, p *user) {
		needed := neededRevision(s.patterns, p.topics)
		if needed == 0 || s.subscribing == nil || p.publishing == nil || !s.subscribing.isComplete() || !p.publishing.isComplete() {
			return
		}
		result := s.subscribing.result
		isFound := slices.Contains(result.Publishers, p.self) || p.role == observer && result.Lease == observerLease
		if !isFound && p.knownAtFinish[s.self] < needed {
			t.Fatalf("the searches of subscriber %s and publisher %s are complete, but neither found the other", s.self.Name, p.self.Name)
		}
	})
}

// checkConverged verifies what must hold once all frames have arrived.
func (f *fleet) checkConverged(t *rapid.T) {
	f.pairs(func(s, p *user) {
		if got, want := p.knownSubscribers()[s.self], neededRevision(s.patterns, p.topics); got < want {
			t.Fatalf("%s knows revision %d of subscriber %s, want %d", p.self.Name, got, s.self.Name, want)
		}
	})
	for _, u := range f.users {
		known := u.knownSubscribers()
		for _, other := range f.users {
			if _, isKnown := known[other.self]; isKnown && (other == u || neededRevision(other.pastPatterns, u.pastTopics) == 0) {
				t.Fatalf("%s learned of subscriber %s, which never matched", u.self.Name, other.self.Name)
			}
			if got, want := u.Covers(other.self), other.role == leaf && (u.role == home || u.role == member); u != other && got != want {
				t.Fatalf("%s covers %s: got %v, want %v", u.self.Name, other.self.Name, got, want)
			}
		}
	}
}

// checkSearch verifies that a leaf finds exactly the publishers that match.
func (f *fleet) checkSearch(t *rapid.T, asker *user, pattern string) {
	var want wiring.TopicResult
	for _, p := range f.users {
		switch {
		case p == asker || neededRevision(map[string]uint64{pattern: 1}, p.topics) == 0:
		case p.role == observer:
			want.Lease = observerLease
		default:
			want.Publishers = append(want.Publishers, p.self)
		}
	}
	s := asker.find(wiring.TopicQuery{Patterns: []string{pattern}, Timeout: maxSearchTimeout})
	f.drain()
	if !s.isComplete() || !slices.Equal(namesOf(s.result.Publishers), namesOf(want.Publishers)) || s.result.Lease != want.Lease {
		t.Fatalf("the search for %s got %+v, want %+v", pattern, *s, want)
	}
}

func namesOf(instances []wiring.TopicInstance) (names []string) {
	for _, i := range instances {
		names = append(names, i.Name)
	}
	slices.Sort(names)
	return names
}

// The test interleaves declarations, searches, frames and reconnections.
func TestPublishersAndSubscribersFindEachOther(t *testing.T) {
	checkProperty(t, 300, func(t *rapid.T, net *network) {
		f := newFleet(t, net)
		actions := []func(*rapid.T){f.subscribe, f.publish, f.deliver, f.deliver, f.subscribe, f.publish, f.deliver, f.reconnect}
		for range 30 {
			actions[rapid.IntRange(0, len(actions)-1).Draw(t, "action")](t)
			f.check(t)
		}
		net.drain()
		f.check(t)
		f.checkConverged(t)
		f.checkSearch(t, f.users[len(f.users)-1], rapid.SampledFrom(allPatterns).Draw(t, "pattern"))
	})
}
