package pubsub

import (
	"maps"
	"slices"
	"time"
)

// RendezvousNodes returns the names of the rendezvous nodes in this node's view.
func (t *Topics) RendezvousNodes() (names []string) {
	for i := range t.rendezvousNodes() {
		names = append(names, i.name)
	}
	return names
}

// Crowd registers more publishers and new subscribers at this node than fit in a small reply. They are fake instances
// of the named node.
func (t *Topics) Crowd(name string) {
	t.interest.mu.Lock()
	defer t.interest.mu.Unlock()
	for id := range uint64(4000) {
		c := t.newContact(instance{name, 2 + id})
		t.interest.watchers[c.instance], t.interest.newcomers[c.instance] = &watcher{contact: c}, &c
	}
}

// OwnPatterns returns the sorted patterns that this node subscribes to.
func (t *Topics) OwnPatterns() (all []string) {
	t.interest.mu.Lock()
	defer t.interest.mu.Unlock()
	for s := range t.interest.selectors {
		all = append(all, s.pattern)
	}
	slices.Sort(all)
	return all
}

// AdvanceStamps makes this node timestamp its retained messages as if its clock were ahead by d.
func (t *Topics) AdvanceStamps(d time.Duration) {
	t.pub.mu.Lock()
	defer t.pub.mu.Unlock()
	t.pub.kept.stamp = uint64(time.Now().Add(d).UnixNano())
}

// DeclaredPatterns returns the sorted patterns that this node last sent to the topic directory. No search may be running.
func (t *Topics) DeclaredPatterns() []string {
	t.interest.mu.Lock()
	defer t.interest.mu.Unlock()
	return slices.Sorted(maps.Keys(t.interest.search.summary))
}

// OpenOn is Open for a fake node.
var OpenOn = open
