package client

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
)

// Map is a replicated key-value map that the agent holds. Its values are stored as JSON and decoded into V; use
// [json.RawMessage] to leave them encoded. A Map is safe for concurrent use.
//
// Reads and writes use the agent's local copy, which replicates to other nodes in the background. The last write to a
// key wins. If a write fails with [ErrUnknownOutcome], it may have taken effect. After any other error it has not.
type Map[V any] struct {
	client   *Client
	name     string
	isBehind atomic.Bool // the agent's copy was not synchronized at the time of the latest call
}

// NewMap returns the map with the given name, without contacting the agent. The agent must be configured to hold that
// map, or the map's methods fail with [ErrNotFound].
func NewMap[V any](c *Client, name string) *Map[V] { return &Map[V]{client: c, name: name} }

// Get returns the value of a key. ok is false if the key is missing.
func (m *Map[V]) Get(ctx context.Context, key string) (value V, ok bool, err error) {
	var raw json.RawMessage
	err = m.call(ctx, key, func(ctx context.Context, remote agentconn.Map) (err error) {
		raw, err = remote.Get(ctx, key)
		return err
	})
	if err != nil || raw == nil {
		return value, false, err
	}
	value, err = m.decode(api.MapEntry{Key: key, Value: raw})
	return value, err == nil, err
}

// Set sets the value of a key. A key can be up to 1,024 bytes of UTF-8, and a value up to 1 MiB of JSON.
func (m *Map[V]) Set(ctx context.Context, key string, value V) error {
	return m.set(ctx, key, value, false)
}

// SetDefault sets a value that never overrides an earlier or later Set or Delete of the key, on any node.
func (m *Map[V]) SetDefault(ctx context.Context, key string, value V) error {
	return m.set(ctx, key, value, true)
}

func (m *Map[V]) set(ctx context.Context, key string, value V, isDefault bool) error {
	raw, err := json.Marshal(value)
	if err != nil {
		return newError(api.CodeUsage, "", fmt.Sprintf("cannot encode the value for key %q of the map %s: %v", key, m.name, err), err)
	}
	return m.call(ctx, key, func(ctx context.Context, remote agentconn.Map) error { return remote.Set(ctx, key, raw, isDefault) })
}

// Delete deletes a key. It is not an error if the key is missing.
func (m *Map[V]) Delete(ctx context.Context, key string) error {
	return m.call(ctx, key, func(ctx context.Context, remote agentconn.Map) error { return remote.Delete(ctx, key) })
}

// List returns the keys that start with prefix, and their values. It fails if any of the values cannot be decoded.
func (m *Map[V]) List(ctx context.Context, prefix string) (map[string]V, error) {
	var values map[string]V
	var unreadable error
	err := m.call(ctx, prefix, func(ctx context.Context, remote agentconn.Map) error {
		values = make(map[string]V)
		for e, err := range remote.List(ctx, prefix) {
			if err != nil {
				return err
			}
			values[e.Key], unreadable = m.decode(e)
			if unreadable != nil {
				break
			}
		}
		return nil
	})
	if err == nil {
		err = unreadable
	}
	if err != nil {
		return nil, err
	}
	return values, nil
}

// Change is the new state of a key, as yielded by [Map.Watch].
type Change[V any] struct {
	Key     string
	Value   V // zero if Deleted or Err is set
	Deleted bool
	Err     error // why the key's value cannot be decoded into V; the watch continues

	// Ready reports that the changes so far reflect the agent's whole copy of the map. The other fields are then zero.
	Ready bool
}

// Watch returns an iterator that yields each key that starts with prefix, then a Change with Ready set, and then each
// later change. A slow loop misses no key, but may skip intermediate values.
//
// After the agent has restarted, the iterator yields all keys again, a deletion for each key that has disappeared in
// the meantime, and another Ready.
//
// The iterator waits for the agent if necessary. It finishes without an error when ctx is done. It yields an error, as
// its last item, if the client is closed, or if the agent rejects the call or no longer holds the map.
func (m *Map[V]) Watch(ctx context.Context, prefix string) iter.Seq2[Change[V], error] {
	return func(yield func(Change[V], error) bool) {
		if err := checkKey(prefix); err != nil {
			yield(Change[V]{}, err)
			return
		}
		w := &watch[V]{m: m, prefix: prefix, known: make(map[string]bool)}
		stream(ctx, m.client, m.client.log.With("map", m.name), yield, w.connect)
	}
}

type watch[V any] struct {
	m      *Map[V]
	prefix string
	known  map[string]bool // the keys yielded so far; true once the current connection has confirmed the key
}

func (w *watch[V]) connect(ctx context.Context, started func(), yield func(Change[V]) bool) error {
	remote := w.m.remote(defaultTimeout)
	remote.OnState = func(state api.MapState) {
		started()
		w.m.noteState(state)
	}
	entries := remote.Watch
	if len(w.known) > 0 {
		entries = remote.WatchAgain
	}
	for key := range w.known {
		w.known[key] = false
	}
	for e, err := range entries(ctx, w.prefix) {
		if err != nil {
			return err
		}
		for _, change := range w.changes(e) {
			if ctx.Err() != nil || !yield(change) {
				return nil
			}
		}
	}
	return api.Stopping("", nil) // the agent ends a watch only when it shuts down
}

func (w *watch[V]) changes(e api.MapEntry) (changes []Change[V]) {
	switch {
	case e.Ready:
		for _, key := range slices.Sorted(maps.Keys(w.known)) {
			if !w.known[key] {
				delete(w.known, key)
				changes = append(changes, Change[V]{Key: key, Deleted: true})
			}
		}
		return append(changes, Change[V]{Ready: true})
	case e.Value == nil && e.Error == nil:
		if _, ok := w.known[e.Key]; !ok {
			return nil
		}
		delete(w.known, e.Key)
		return []Change[V]{{Key: e.Key, Deleted: true}}
	}
	w.known[e.Key] = true
	value, err := w.m.decode(e)
	return []Change[V]{{Key: e.Key, Value: value, Err: err}}
}

func (m *Map[V]) call(ctx context.Context, key string, try func(context.Context, agentconn.Map) error) error {
	if err := checkKey(key); err != nil {
		return err
	}
	return m.client.call(ctx, "", func(ctx context.Context, _ *agentconn.SharedSession) error {
		// Cap the timeout, because a newly started agent spends most of a call's timeout waiting for its peers.
		deadline, _ := ctx.Deadline()
		return try(ctx, m.remote(max(min(time.Until(deadline), defaultTimeout), time.Millisecond)))
	})
}

// checkKey rejects invalid UTF-8, which JSON encoding would silently alter.
func checkKey(key string) error {
	if !utf8.ValidString(key) {
		return usage("the key or prefix %.40q is not valid UTF-8", key)
	}
	return nil
}

func (m *Map[V]) remote(timeout time.Duration) agentconn.Map {
	return agentconn.Map{Agent: m.client.agent, Name: m.name, Timeout: timeout, OnState: m.noteState}
}

func (m *Map[V]) noteState(state api.MapState) {
	isBehind := state.Sync == api.SyncBehind || state.Sync == api.SyncConflict
	wasBehind := m.isBehind.Swap(isBehind)
	if isBehind && !wasBehind {
		m.client.log.Warn("the Parley agent's copy of the map may be out of date", "map", m.name, "reason", state.Warning)
	}
}

func (m *Map[V]) decode(e api.MapEntry) (V, error) {
	var value, zero V
	if e.Error != nil {
		return zero, newError(e.Error.Code, "", e.Error.Message, nil)
	}
	if err := json.Unmarshal(e.Value, &value); err != nil {
		return zero, newError(api.CodeUsage, "", fmt.Sprintf("cannot decode key %q of the map %s: %v", e.Key, m.name, err), err)
	}
	return value, nil
}
