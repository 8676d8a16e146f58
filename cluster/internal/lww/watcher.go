package lww

import (
	"bytes"
	"slices"

	"github.com/parley-mesh/parley/internal/await"
)

// A Watcher can queue at least minQueueLimit bytes. Each key counts as its size plus queuedCost.
const (
	minQueueLimit = 1 << 20
	queuedCost    = 64
)

// A Watcher reports changes to the keys of a replica that have a given prefix. It must be used by a single goroutine.
//
// It queues each changed key once. If the queue fills up, it clones the map instead. It later makes a pass, which
// reports the keys that differ from that clone. The first pass compares against an empty map.
// A Watcher that falls far behind can therefore keep up to three copies of a busy map in memory.
type Watcher struct {
	store  *store
	prefix []byte
	wake   chan struct{}

	pass  *pass // nil between passes
	ready bool  // the first pass has finished

	// The store's lock guards these fields. The watcher's goroutine modifies them under the read lock, and writers
	// under the write lock.
	order  []string
	queued map[string]bool
	cost   int   // size of order, including queuedCost
	peak   int   // highest cost since queued was allocated
	base   *view // the state that the reader will have seen once the queue is drained; nil unless the queue overflowed
}

// Event is the current state of a key, or marks the end of the first pass.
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

func (w *Watcher) Close() {
	s := w.store
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watchers = slices.DeleteFunc(s.watchers, func(other *Watcher) bool { return other == w })
}

// Await waits for the next event. It returns false if there is none and either stop channel is closed.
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

// noteChangeLocked is called before a key changes. after is the entry that readers will see, or the zero entry.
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

// queueLimit returns the size at which the queue overflows. after is the entry being written.
//
// The limit grows with the map: a clone makes writes copy the shared pages, and a fixed-size queue would overflow again
// during each pass. Deletions get only the minimum limit. They come in bulk when keys expire or an owner leaves, and a
// clone is then cheaper.
func (w *Watcher) queueLimit(after entry) int {
	if after.Stamp == 0 {
		return minQueueLimit
	}
	return max(minQueueLimit, w.store.Size()/2)
}

// suspendLocked stops queuing, and defers all further changes to the next pass.
func (w *Watcher) suspendLocked() {
	if w.base == nil {
		w.base = new(w.store.clone(w.prefix))
		await.Signal(w.wake)
	}
}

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
		// Skip a key that was added and removed before the reader saw it.
		if known || !event.Deleted {
			return event, true
		}
	}
	return Event{}, false
}

func (w *Watcher) nextOfQueue() (Event, bool) {
	w.store.beginRead()
	defer w.store.mu.RUnlock()
	for len(w.order) > 0 {
		key := w.order[0]
		w.order = w.order[1:]
		w.cost -= queuedCost + len(key)
		if w.queued[key] { // otherwise a pass has already read the key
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

func (w *Watcher) readLocked(key string) Event {
	delete(w.queued, key)
	e := w.store.shown([]byte(key))
	if w.base != nil {
		w.base.show([]byte(key), e)
	}
	return Event{Key: key, Value: bytes.Clone(e.Value), Deleted: e.Stamp == 0}
}

// show updates a cloned view so that key has e's value, or no value if e is the zero entry.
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

// pass iterates over the keys that differ between two clones.
type pass struct {
	from, to      view
	before, after entry // popped from the two views, but not yet compared
}

// next returns the next differing key, and whether it had a value before.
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
		case before.Stamp == 0 || after.Stamp != 0 && order > 0:
			p.after = entry{}
			return after.Key, false, true
		case after.Stamp == 0 || order < 0:
			p.before = entry{}
			return before.Key, true, true
		}
		p.before, p.after = entry{}, entry{}
		if !looksSame(before, after) {
			return after.Key, true, true
		}
	}
}
