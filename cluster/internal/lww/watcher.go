package lww

import (
	"bytes"
	"slices"

	"github.com/parley-mesh/parley/internal/await"
)

// A Watcher has room for at least minQueueLimit bytes of keys, each of which counts queuedCost more.
const (
	minQueueLimit = 1 << 20
	queuedCost    = 64
)

// Watcher follows the keys of a replica that have a prefix. It is for one goroutine.
//
// It queues the keys that change, each once. When the queue is full, it keeps a clone of the map instead, and later
// makes a pass over the keys in which the map differs from that clone. Its first pass starts from an empty clone.
type Watcher struct {
	store  *store
	prefix []byte
	wake   chan struct{}

	pass  *pass // nil between passes
	ready bool  // the first pass has ended

	// Writers use this block under the store's lock, and the watcher's goroutine under its read lock.
	order  []string
	queued map[string]bool
	cost   int   // of order
	peak   int   // of cost, since queued was made
	base   *view // what the watcher will know at the end of its queue; nil until the queue is full
}

// Event is the present state of a key, or the end of the first pass.
type Event struct {
	Key     string
	Value   []byte
	Deleted bool
	Ready   bool
}

// Watch returns a watcher, which must be closed.
func (s *store) Watch(prefix string) *Watcher {
	w := &Watcher{store: s, prefix: []byte(prefix), wake: make(chan struct{}, 1), queued: make(map[string]bool)}
	s.mu.Lock()
	defer s.mu.Unlock()
	w.pass = &pass{to: s.clone(w.prefix)}
	s.watchers = append(s.watchers, w)
	return w
}

// Close ends the watching.
func (w *Watcher) Close() {
	s := w.store
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watchers = slices.DeleteFunc(s.watchers, func(other *Watcher) bool { return other == w })
}

// Await waits for the next event. It reports false if there is none and a stop channel is closed.
func (w *Watcher) Await(stop1, stop2 <-chan struct{}) (Event, bool) {
	for {
		if event, ok := w.next(); ok {
			return event, true
		}
		select {
		case <-w.wake:
		case <-stop1:
			return w.next()
		case <-stop2:
			return w.next()
		}
	}
}

// noteChangeLocked precedes a change of a key. after is what readers will see, or the zero entry.
func (w *Watcher) noteChangeLocked(key []byte, after entry) {
	if w.base != nil || !bytes.HasPrefix(key, w.prefix) || w.queued[string(key)] {
		return
	}
	if w.cost >= w.queueLimit(after) {
		w.suspendLocked()
		return
	}
	text := string(key)
	w.order = append(w.order, text)
	w.queued[text] = true
	w.cost += queuedCost + len(key)
	w.peak = max(w.peak, w.cost)
	await.Signal(w.wake)
}

// queueLimit returns the cost at which a queue is too full for a change; see noteChangeLocked.
//
// It grows with the map, since writes copy the pages that a clone has, and a fixed queue would fill again during each
// pass. Deletions get no such room: keys expire or go with their owner in masses, and then a clone is cheaper.
func (w *Watcher) queueLimit(after entry) int {
	if after.Stamp == 0 {
		return minQueueLimit
	}
	return max(minQueueLimit, w.store.Size()/2)
}

// suspendLocked leaves all further changes to the next pass.
func (w *Watcher) suspendLocked() {
	if w.base == nil {
		w.base = new(w.store.clone(w.prefix))
		await.Signal(w.wake)
	}
}

// next returns the next event, or false if there is none now.
func (w *Watcher) next() (Event, bool) {
	for {
		if event, ok := w.nextOfPass(); ok {
			return event, true
		}
		if !w.ready {
			w.ready = true
			return Event{Ready: true}, true
		}
		if event, ok := w.nextOfQueue(); ok || w.pass == nil {
			return event, ok
		}
	}
}

func (w *Watcher) nextOfPass() (Event, bool) {
	for w.pass != nil {
		key, known, ok := w.pass.next()
		if !ok {
			w.pass = nil
			break
		}
		w.store.beginRead()
		event := w.readLocked(string(key))
		w.store.mu.RUnlock()
		// A key that has come and gone unseen is no event.
		if known || !event.Deleted {
			return event, true
		}
	}
	return Event{}, false
}

// nextOfQueue begins a pass at the end of a queue that has been full.
func (w *Watcher) nextOfQueue() (Event, bool) {
	w.store.beginRead()
	defer w.store.mu.RUnlock()
	for len(w.order) > 0 {
		key := w.order[0]
		w.order = w.order[1:]
		w.cost -= queuedCost + len(key)
		if w.queued[key] { // or else a pass has read it meanwhile
			return w.readLocked(key), true
		}
	}
	if w.peak > minQueueLimit { // an empty Go map keeps its memory
		w.order = nil
		w.queued = make(map[string]bool)
		w.peak = 0
	}
	if w.base != nil {
		w.pass = &pass{from: *w.base, to: w.store.clone(w.prefix)}
		w.base = nil
	}
	return Event{}, false
}

// readLocked returns the state of a key, which the watcher knows from now on.
func (w *Watcher) readLocked(key string) Event {
	delete(w.queued, key)
	e := w.store.shown([]byte(key))
	if w.base != nil {
		w.base.show([]byte(key), e)
	}
	return Event{Key: key, Value: bytes.Clone(e.Value), Deleted: e.Stamp == 0}
}

// show makes a clone show e's value for a key, or none for the zero entry.
func (v *view) show(key []byte, e entry) {
	old := v.shown(key)
	if looksSame(old, e) {
		return
	}
	for ; old.Stamp != 0; old = v.shown(key) {
		v.table.Remove(key, old.Owner)
	}
	if e.Stamp != 0 {
		v.table.Put(entry{Key: key, Value: e.Value, Stamp: maxStamp})
	}
}

// pass finds the keys in which two clones differ.
type pass struct {
	from, to      view
	before, after entry // popped from them, and not yet compared
}

// next returns the next such key, and whether it had a value before.
func (p *pass) next() (key []byte, known, ok bool) {
	for {
		if p.before.Stamp == 0 {
			p.before = p.from.pop()
		}
		if p.after.Stamp == 0 {
			p.after = p.to.pop()
		}
		before, after := p.before, p.after
		switch order := bytes.Compare(before.Key, after.Key); {
		case before.Stamp == 0 && after.Stamp == 0:
			return nil, false, false
		case before.Stamp == 0 || after.Stamp != 0 && order > 0: // the key is new
			p.after = entry{}
			return after.Key, false, true
		case after.Stamp == 0 || order < 0: // it has gone
			p.before = entry{}
			return before.Key, true, true
		}
		p.before, p.after = entry{}, entry{}
		if !looksSame(before, after) {
			return after.Key, true, true
		}
	}
}
