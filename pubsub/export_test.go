package pubsub

// Witnesses returns the names of the members that are witnesses in this node's view.
func (t *Topics) Witnesses() (names []string) {
	for i := range t.witnesses() {
		names = append(names, i.name)
	}
	return names
}

// Crowd makes this node a witness of more publishers and new subscribers than a small reply holds.
// They are other instances of name.
func (t *Topics) Crowd(name string) {
	t.sub.mu.Lock()
	defer t.sub.mu.Unlock()
	for id := range uint64(4000) {
		c := t.hearOf(instance{name, 2 + id})
		t.sub.watchers[c.instance], t.sub.newcomers[c.instance] = &watcher{contact: c}, &c
	}
}
