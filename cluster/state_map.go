package cluster

import (
	"context"
	"encoding"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"iter"
	"reflect"

	"github.com/parley-mesh/parley/cluster/internal/lww"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
)

// Map is a replicated, eventually consistent map in which the last write to each key wins (a last-writer-wins
// CRDT). Create one with [ShareMap]. Reads and writes use the local copy and never wait for other nodes. All
// methods are safe for concurrent use.
//
// A write supersedes every write that its node has already seen, regardless of clocks. Concurrent writes are
// ordered by wall clock. Therefore, call [Map.Synced] before the first write, and do not use a Map as a
// counter: one of two concurrent increments would be lost.
//
// A deleted key stays deleted until it is set again. Its tombstone uses the length of the key plus 14 bytes of
// [MaxState] for as long as the map exists. For short-lived keys, use [MapOptions].
//
// With [Config.DataDir], each change is persisted within a second, and the map survives a restart of all
// nodes.
//
// Values are stored as JSON, and each read returns a copy. If another program has written a value that does
// not decode as a V, it is logged, [Map.Get] reports it as absent, and iterators and watches skip it.
type Map[V any] struct {
	open    *openMap
	isFlat  bool // see isFlat
	writing await.KeyedSemaphore[string]

	mapFriend
}

// ShareMap returns a [Map] that is replicated among all nodes that share the same name. It returns the errors
// of [Node.Share], and also fails if the map's file in [Config.DataDir] is unreadable or was written by a
// later version. A corrupt file is moved aside with a warning.
func ShareMap[V any](n *Node, name string) (*Map[V], error) {
	return ShareMapWith[V](n, name, MapOptions{})
}

// ShareMapWith is like [ShareMap], but removes keys automatically as configured by options. It also fails if
// the options are invalid.
func ShareMapWith[V any](n *Node, name string, options MapOptions) (*Map[V], error) {
	open, err := n.openMap(name, options)
	if err != nil {
		return nil, err
	}
	m := &Map[V]{open: open, isFlat: isFlat(reflect.TypeFor[V]())}
	friend.Own(&m.mapFriend).open = open
	return m, nil
}

// Get returns the value for key, and reports whether the key is present.
func (m *Map[V]) Get(key string) (value V, ok bool) {
	if m.isFlat {
		decoded, isPresent := m.open.replica.Decoded(key, decodeOrNil[V])
		if value, ok = decoded.(V); ok || !isPresent {
			return value, ok
		}
	}
	text, ok := m.open.replica.Get(key)
	if !ok {
		return value, false
	}
	return m.decode(key, text)
}

func decodeOrNil[V any](text []byte) any {
	var value V
	if json.Unmarshal(text, &value) != nil {
		return nil
	}
	return value
}

// isFlat reports whether copies of a value of type t share nothing that can be modified, and t is decoded without
// calling the program's code.
func isFlat(t reflect.Type) bool {
	p := reflect.PointerTo(t)
	if p.Implements(reflect.TypeFor[json.Unmarshaler]()) || p.Implements(reflect.TypeFor[jsonv2.UnmarshalerFrom]()) ||
		p.Implements(reflect.TypeFor[encoding.TextUnmarshaler]()) {
		return false
	}
	if t.Kind() != reflect.Struct {
		return t.Kind() == reflect.String || t.Kind() <= reflect.Float64
	}
	for field := range t.Fields() {
		if !isFlat(field.Type) {
			return false
		}
	}
	return true
}

func (m *Map[V]) decode(key string, text []byte) (value V, ok bool) {
	if err := json.Unmarshal(text, &value); err != nil {
		m.open.warn("skipped a shared map value of the wrong type", "key", key, "err", err)
		return *new(V), false
	}
	return value, true
}

// All returns an iterator over a snapshot of the map, taken when iteration starts and sorted by key. It is
// safe to modify the map during iteration.
func (m *Map[V]) All() iter.Seq2[string, V] { return m.Prefix("") }

// Len returns the number of keys in the map, including those whose value does not decode as a V.
func (m *Map[V]) Len() int { return m.open.replica.Len() }

// Prefix is like [Map.All], but yields only the keys that start with prefix.
func (m *Map[V]) Prefix(prefix string) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		for key, text := range m.open.replica.Prefix(prefix) {
			if value, ok := m.decode(key, text); ok && !yield(key, value) {
				return
			}
		}
	}
}

// Set sets the value for key. Other nodes receive the change within about a second, and [Node.Leave] waits
// until it has been sent.
//
// On error, the map is unchanged. Errors:
//   - [*codec.LimitError] if the key is longer than 1,024 bytes, or the map would exceed [MaxState].
//   - An error from [json.Marshal], [ErrMayNotWrite], [ErrClosed].
func (m *Map[V]) Set(key string, value V) error {
	defer m.lockKey(key)()
	return m.writeLocked(key, value, m.open.replica.Set)
}

// SetDefault sets a default value for key, which is overridden by any [Map.Set] or [Map.Delete] on any node,
// whether earlier or later. Each node can therefore set its defaults on every start, even before [Map.Synced].
// If nodes set different defaults, the one whose JSON sorts last wins.
//
// It returns the errors of [Map.Set]. It also fails on a map with [MapOptions], because such a map does not
// remember the writes that overrode a default.
func (m *Map[V]) SetDefault(key string, value V) error {
	plain, ok := m.open.replica.(*lww.Plain)
	if !ok {
		return m.open.shared.explain("set a default in", errors.New("a map with owned keys or a maximum age does not support defaults; use a map without options"))
	}
	defer m.lockKey(key)()
	return m.writeLocked(key, value, plain.SetDefault)
}

// Update calls change with the current value of key and stores the result. ok is false if the key is absent.
// Other writers of the key on this node block in the meantime, so change must not write that key. The update
// is not atomic across nodes: the last write wins.
//
// On error, the map is unchanged. Update returns the error from change, the errors of [Map.Set], or an error
// from [json.Unmarshal] if the current value does not decode as a V.
func (m *Map[V]) Update(key string, change func(old V, ok bool) (V, error)) error {
	defer m.lockKey(key)()
	var old V
	text, ok := m.open.replica.Get(key)
	if ok {
		if err := json.Unmarshal(text, &old); err != nil {
			return m.open.shared.explain("update a key of", fmt.Errorf("%q has a value of another type; set or delete the key: %w", key, err))
		}
	}
	value, err := change(old, ok)
	if err != nil {
		return err
	}
	return m.writeLocked(key, value, m.open.replica.Set)
}

// The caller holds the key's lock.
func (m *Map[V]) writeLocked(key string, value V, set func(key string, text []byte) ([]byte, error)) error {
	return m.open.write("set a key of", func() ([]byte, error) {
		text, err := json.Marshal(value)
		if err != nil {
			return nil, err
		}
		return set(key, text)
	})
}

// Delete deletes key, even if this node has not seen it yet. It returns the errors of [Map.Set], except that
// existing keys can always be deleted from a full map.
//
// With [MapOptions.Owned], it deletes only the value that this instance set. If only other nodes have set the
// key, it returns an error that identifies the owner.
func (m *Map[V]) Delete(key string) error {
	defer m.lockKey(key)()
	return m.open.write("delete a key of", func() ([]byte, error) { return m.open.replica.Delete(key) })
}

// Synced blocks until the local copy has caught up with the cluster; see [Shared.Synced].
func (m *Map[V]) Synced(ctx context.Context) error { return m.open.shared.Synced(ctx) }

// CaughtUp reports whether the map has synchronized with another node, as opposed to having found none; see
// [Shared.CaughtUp].
func (m *Map[V]) CaughtUp() bool { return m.open.shared.CaughtUp() }

// Close stops replicating the map on this node, and deletes the keys that this node owns. The map remains
// readable. Close returns an error if the latest changes cannot be persisted. It is safe to call more than
// once.
func (m *Map[V]) Close() error { return m.open.close() }

// Change is the new state of a key, as yielded by [Map.Watch].
type Change[V any] struct {
	Key     string
	Value   V // zero if Deleted
	Deleted bool

	// Ready marks the end of the initial keys in [Map.WatchPrefix]. The other fields are then zero.
	Ready bool `json:",omitempty"`
}

// Watch yields a [Change] for each existing key, and then one whenever a key changes on any node, until ctx is
// done or the map is closed. A key that expires, or is removed with its owner, is reported as Deleted.
//
// A slow reader does not block writers and never misses a key, but several changes to one key may be coalesced
// into the latest.
func (m *Map[V]) Watch(ctx context.Context) iter.Seq[Change[V]] {
	return func(yield func(Change[V]) bool) {
		for change := range m.WatchPrefix(ctx, "") {
			if !change.Ready && !yield(change) {
				return
			}
		}
	}
}

// WatchPrefix is like [Map.Watch], but yields only the keys that start with prefix. After the existing keys,
// if any, it yields one [Change] with Ready set.
func (m *Map[V]) WatchPrefix(ctx context.Context, prefix string) iter.Seq[Change[V]] {
	return func(yield func(Change[V]) bool) {
		watcher := m.open.replica.Watch(prefix)
		defer watcher.Close()
		for {
			event, ok := watcher.Await(ctx.Done(), m.open.shared.state.Done())
			if !ok || ctx.Err() != nil {
				return
			}
			change := Change[V]{Key: event.Key, Deleted: event.Deleted, Ready: event.Ready}
			if !event.Deleted && !event.Ready {
				change.Value, ok = m.decode(event.Key, event.Value)
			}
			if ok && !yield(change) {
				return
			}
		}
	}
}

// lockKey serializes local writes to a key. It avoids a mutex, because waiting for one would stall simulated time in
// tests.
func (m *Map[V]) lockKey(key string) (unlock func()) {
	release, _ := m.writing.Acquire(context.Background(), key, 1) // cannot fail, because the context is never cancelled and release gets no error
	return func() { release(nil) }
}
