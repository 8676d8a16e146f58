package hub

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// listenerIndex finds the listeners for a message, at a cost that does not grow with the number of unrelated
// listeners.
type listenerIndex struct {
	byID      map[string]*listener // includes detached listeners until they are forgotten
	byPattern pattern.Index[*listener]
	attached  uint64      // counter for listener.number
	ended     []*listener // detached listeners, oldest first
	reserved  []Scope

	audiences map[address]*audience // cache, cleared on every change
	cached    int                   // size of the cache: its entries plus their listeners
}

// maxCached bounds the audience cache, because senders control the topics.
const maxCached = 1 << 14

type address struct{ group, topic string }

// An audience is the set of listeners that match an address.
type audience struct {
	address
	listeners    []*listener // oldest first; includes all roles and detached listeners
	isConfigured bool        // the address is in the scope of a configured handler
}

func newListenerIndex() listenerIndex {
	return listenerIndex{byID: make(map[string]*listener), audiences: make(map[address]*audience)}
}

func (r *listenerIndex) all() iter.Seq[*listener] { return maps.Values(r.byID) }

func (r *listenerIndex) add(l *listener) {
	r.attached++
	l.number = r.attached
	r.byID[l.listenerID] = l
	for p := range indexable(l.opts.Topics) {
		r.byPattern.Add(p, l)
	}
	r.forgetAudiences()
}

func (r *listenerIndex) remove(l *listener) {
	if r.byID[l.listenerID] != l {
		return
	}
	delete(r.byID, l.listenerID)
	for p := range indexable(l.opts.Topics) {
		r.byPattern.Remove(p, l)
	}
	r.ended = slices.DeleteFunc(r.ended, func(other *listener) bool { return other == l })
	r.forgetAudiences()
}

// indexable yields each distinct pattern, skipping those that are too long to match any topic.
func indexable(patterns []string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, p := range slices.Compact(slices.Sorted(slices.Values(patterns))) {
			if head, _, _ := strings.Cut(p, "*"); len(head) <= valid.MaxTopic && !yield(p) {
				return
			}
		}
	}
}

func (r *listenerIndex) reserve(scopes []Scope) {
	r.reserved = scopes
	r.forgetAudiences()
}

func (r *listenerIndex) forgetAudiences() {
	clear(r.audiences)
	r.cached = 0
}

// audienceOfLocked returns the audience of messages to group on topic. The caller must not change it.
func (h *Hub) audienceOfLocked(group, topic string) *audience {
	r, to := &h.index, address{group, topic}
	if a := r.audiences[to]; a != nil {
		return a
	}
	a := &audience{address: to}
	for l := range r.byPattern.Matching(topic) {
		if l.role == watches || h.reaches(group, l.opts.Groups) {
			a.listeners = append(a.listeners, l)
		}
	}
	slices.SortFunc(a.listeners, func(a, b *listener) int { return cmp.Compare(a.number, b.number) })
	a.listeners = slices.Compact(a.listeners)
	a.isConfigured = slices.ContainsFunc(r.reserved, func(s Scope) bool {
		return (len(s.Topics) == 0 || matchAny(s.Topics, topic)) && h.reaches(group, s.Groups)
	})
	if r.cached > maxCached {
		r.forgetAudiences()
	}
	r.audiences[to] = a
	r.cached += 1 + len(a.listeners)
	return a
}

func (a *audience) find(match func(*listener) bool) *listener {
	if i := slices.IndexFunc(a.listeners, match); i >= 0 {
		return a.listeners[i]
	}
	return nil
}

func matchAny(patterns []string, topic string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool { return pattern.Match(p, topic) })
}
