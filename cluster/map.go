package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/lww"
	"github.com/parley-mesh/parley/cluster/internal/share"
	"github.com/parley-mesh/parley/internal/await"
)

// Map is a shared state of keys and values, in which the last write of each key wins; see [Node.Share].
// Reads and writes use this node's copy and wait for no other node. Its methods are safe for concurrent use.
//
// A write wins over all that its node has seen, whatever the clocks say. Between writes that have not seen each
// other, the clocks decide. So call [Map.Synced] before the first write, and do not count in a Map: of two concurrent
// increments, one is lost.
//
// A deleted key stays deleted until it is set again. For that it keeps its length and 14 bytes of [MaxState], for as
// long as the map exists. A map is therefore not for keys that are used only once.
//
// Values are kept as JSON, and each read returns a copy. One that is not a V, since another program has written
// it, counts as absent and is logged.
type Map[V any] struct {
	shared  *Shared
	replica *lww.Map
	writing keyLocks

	mu       sync.Mutex
	watchers map[*keyQueue]bool
}

// ShareMap shares a [Map] under a name. Its errors are those of [Node.Share].
func ShareMap[V any](n *Node, name string) (*Map[V], error) {
	return ShareMapWith[V](n, name, MapOptions{})
}

// MapOptions let a [Map] forget keys. At most one may be set.
type MapOptions struct {
	// Owned makes each key belong to the instance that has set it, and go with that instance.
	Owned bool

	// MaxAge deletes each key that long after its last write.
	MaxAge time.Duration
}

// ShareMapWith is [ShareMap] for a map with options.
func ShareMapWith[V any](n *Node, name string, options MapOptions) (*Map[V], error) {
	if options != (MapOptions{}) {
		return nil, fmt.Errorf("cluster: share %s with options: %w", name, errors.ErrUnsupported)
	}
	m := &Map[V]{watchers: make(map[*keyQueue]bool)}
	m.replica = lww.New(lww.Config{
		MaxWritten: share.MaxState,
		MaxMerged:  share.MaxMerged - 1, // a snapshot has a byte more
		Now:        time.Now,
		Changed:    m.noteChange,
		Ahead: func(key string, by time.Duration) {
			n.quiet.Warn("a shared map has a write from the future; set the clock of its node, or of this one",
				"state", name, "key", key, "ahead", by.Round(time.Second))
		},
	})
	var err error
	if m.shared, err = n.Share(name, m.replica); err != nil {
		return nil, err
	}
	return m, nil
}

// Get returns the value of a key, and whether it has one.
func (m *Map[V]) Get(key string) (value V, ok bool) {
	text, ok := m.replica.Get(key)
	if !ok {
		return value, false
	}
	return m.decode(key, text)
}

func (m *Map[V]) decode(key, text string) (value V, ok bool) {
	if err := json.Unmarshal([]byte(text), &value); err != nil {
		m.shared.node.quiet.Warn("a shared map has a value of another type, which counts as absent", "state", m.shared.name, "key", key, "err", err)
		return *new(V), false
	}
	return value, true
}

// All yields the keys and values that the map has when the loop begins, sorted by key. The loop may change the map.
func (m *Map[V]) All() iter.Seq2[string, V] { return m.Prefix("") }

// Len returns the number of keys that have a value, whether or not it is a V.
func (m *Map[V]) Len() int { return m.replica.Len() }

// Prefix is [Map.All] for the keys that begin with prefix.
func (m *Map[V]) Prefix(prefix string) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		values := m.replica.Values()
		for _, key := range slices.Sorted(maps.Keys(values)) {
			if !strings.HasPrefix(key, prefix) {
				continue
			}
			if value, ok := m.decode(key, values[key]); ok && !yield(key, value) {
				return
			}
		}
	}
}

// Set gives a key a value. The other nodes get it within about a second; [Node.Leave] waits until it is on its way.
//
// Errors, after which the map is unchanged:
//   - [*codec.LimitError] for a key of more than 1,024 bytes, or if the map would grow beyond [MaxState].
//   - That of [json.Marshal], [ErrMayNotWrite], [ErrClosed].
func (m *Map[V]) Set(key string, value V) error {
	defer m.writing.lock(key)()
	return m.write(key, value, m.replica.Set)
}

// SetDefault gives a key a value that loses to every [Map.Set] and [Map.Delete] of any node, earlier or later. So
// each node can set its defaults at every start, also before [Map.Synced]. Of two different defaults, the one whose
// JSON sorts last wins.
//
// Its errors are those of [Map.Set]. It fails in a map with [MapOptions], which forgets what a default has lost to.
func (m *Map[V]) SetDefault(key string, value V) error {
	defer m.writing.lock(key)()
	return m.write(key, value, m.replica.SetDefault)
}

// Update sets a key to what change makes of its value. ok is false if the key has none. This node's other writers
// of the key wait meanwhile, so change must not write that key. Other nodes do not wait, and the last write wins.
//
// Errors, after which the map is unchanged: that of change, those of [Map.Set], and that of [json.Unmarshal] if the
// present value is not a V.
func (m *Map[V]) Update(key string, change func(old V, ok bool) (V, error)) error {
	defer m.writing.lock(key)()
	var old V
	text, ok := m.replica.Get(key)
	if ok {
		if err := json.Unmarshal([]byte(text), &old); err != nil {
			return m.shared.explain("update a key of", fmt.Errorf("%q has a value of another type; set or delete the key: %w", key, err))
		}
	}
	value, err := change(old, ok)
	if err != nil {
		return err
	}
	return m.write(key, value, m.replica.Set)
}

// write encodes a value, applies it by set, and spreads the change. The caller holds the key's lock.
func (m *Map[V]) write(key string, value V, set func(key, text string) ([]byte, error)) error {
	err := m.shared.state.Write(func() ([]byte, error) {
		text, err := json.Marshal(value)
		if err != nil {
			return nil, err
		}
		return set(key, string(text))
	})
	return m.shared.explain("set a key of", err)
}

// Delete deletes a key, also if this node has not heard of it. Its errors are those of [Map.Set], but a full map
// always lets its keys be deleted.
func (m *Map[V]) Delete(key string) error {
	defer m.writing.lock(key)()
	err := m.shared.state.Write(func() ([]byte, error) { return m.replica.Delete(key) })
	return m.shared.explain("delete a key of", err)
}

// Synced waits until the map has what the cluster has; see [Shared.Synced].
func (m *Map[V]) Synced(ctx context.Context) error { return m.shared.Synced(ctx) }

// CaughtUp reports whether [Map.Synced] has caught up with another node, or has found nobody; see [Shared.CaughtUp].
func (m *Map[V]) CaughtUp() bool { return m.shared.CaughtUp() }

// Close ends the sharing at this node. The map can still be read. Calling it again is no error.
func (m *Map[V]) Close() error { return m.shared.Close() }

// Change is the present state of a key that has changed.
type Change[V any] struct {
	Key     string
	Value   V // zero if Deleted
	Deleted bool

	// Ready marks the end of the first pass of [Map.WatchPrefix]. The other fields are then zero.
	Ready bool `json:",omitempty"`
}

// Watch yields a [Change] for each key that the map has, and then for each that changes at any node. It ends with ctx
// or with the sharing.
//
// A slow loop holds nobody up and misses no key, but gets only the latest of several changes of one key.
func (m *Map[V]) Watch(ctx context.Context) iter.Seq[Change[V]] {
	return func(yield func(Change[V]) bool) {
		for change := range m.WatchPrefix(ctx, "") {
			if !change.Ready && !yield(change) {
				return
			}
		}
	}
}

// WatchPrefix is [Map.Watch] for the keys that begin with prefix. After the keys that the map has, if any, it yields
// one [Change] with Ready set.
func (m *Map[V]) WatchPrefix(ctx context.Context, prefix string) iter.Seq[Change[V]] {
	return func(yield func(Change[V]) bool) {
		queue := &keyQueue{queued: make(map[string]bool)}
		defer m.addWatcher(queue)()
		for key, value := range m.Prefix(prefix) {
			if ctx.Err() != nil || !yield(Change[V]{Key: key, Value: value}) {
				return
			}
		}
		if ctx.Err() != nil || !yield(Change[V]{Ready: true}) {
			return
		}
		for {
			key, ok := queue.next(ctx.Done(), m.shared.state.Done())
			if !ok || ctx.Err() != nil {
				return
			}
			if !strings.HasPrefix(key, prefix) {
				continue
			}
			value, has := m.Get(key)
			if !yield(Change[V]{Key: key, Value: value, Deleted: !has}) {
				return
			}
		}
	}
}

func (m *Map[V]) addWatcher(q *keyQueue) (remove func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.watchers[q] = true
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.watchers, q)
	}
}

func (m *Map[V]) noteChange(key string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for q := range m.watchers {
		q.add(key)
	}
}

// keyQueue has the keys that a watcher has yet to see, each once. So the map's limit bounds it.
type keyQueue struct {
	mu     sync.Mutex
	added  await.Bell
	order  []string
	queued map[string]bool
}

func (q *keyQueue) add(key string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.queued[key] {
		q.queued[key] = true
		q.order = append(q.order, key)
		q.added.Ring()
	}
}

// next waits for a key. It reports false if there is none and a stop channel is closed.
func (q *keyQueue) next(stop1, stop2 <-chan struct{}) (string, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.added.Await(&q.mu, stop1, stop2, func() bool { return len(q.order) > 0 }) {
		return "", false
	}
	key := q.order[0]
	q.order = q.order[1:]
	delete(q.queued, key)
	return key, true
}
