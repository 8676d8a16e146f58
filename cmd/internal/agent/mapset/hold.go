package mapset

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
)

const (
	// maxHoldBytes bounds the holds of all clients. The map's own limit does not, since many can have one key.
	maxHoldBytes = 64 << 20

	// holdOverhead is what a client's hold takes here and in its session, beside its key and value.
	holdOverhead = 1 << 10

	// rewriteInterval is the pause between the attempts to write the entries of stale keys.
	rewriteInterval = time.Second
)

// holds share the node's one entry for each key of an owned map. The entry has the value of the key's latest hold.
type holds struct {
	mu    await.Mutex        // held during the write, so that the entry follows byKey
	byKey map[string][]*hold // the oldest first; never empty
	stale map[string]bool    // keys whose entry a release could not write; nil unless a timer will call rewriteStale
}

// hold is one reason for the node to have a key.
type hold struct {
	value   json.RawMessage
	fromSet bool // it is from Map.Set, and a key has at most one such
}

func isFromSet(h *hold) bool { return h.fromSet }

// Hold gives a key a value until release is called, which must happen once. The key stays while it has other holds.
func (m *Map) Hold(key string, value []byte) (release func(), err error) {
	if !m.spec.Owned {
		return nil, fault(api.CodeUsage, "cannot hold a key in the map %s, because the key would remain if the agent were killed; use an owned map, which the agents share with --map NAME:owned", m.spec)
	}
	value, err = normalize(value)
	if err != nil {
		return nil, err
	}
	memory, size := m.set.holdMemory, len(key)+len(value)+holdOverhead
	if !memory.Take(size) {
		return nil, fault(api.CodeBusy, "cannot hold %.80q in the map %s: the agent's memory limit for held keys has been reached; release some, or use smaller values", key, m.spec.Name)
	}
	h := &hold{value: value}
	if err := m.addHold(key, h); err != nil {
		memory.Release(size)
		return nil, err
	}
	return func() {
		defer memory.Release(size)
		if err := m.release(key, h); err != nil && !errors.Is(err, cluster.ErrClosed) {
			m.set.log.Warn("a released key keeps its old value until the agent can write to the map", "map", m.spec.Name, "key", key, "err", err)
		}
	}, nil
}

func (m *Map) addHold(key string, h *hold) error {
	m.holds.mu.Lock()
	defer m.holds.mu.Unlock()
	if err := m.shared.Set(key, h.value); err != nil {
		return m.explain("set", key, err)
	}
	earlier := m.holds.byKey[key]
	if h.fromSet {
		earlier = slices.DeleteFunc(earlier, isFromSet)
	}
	m.holds.byKey[key] = append(earlier, h)
	return nil
}

// release ends a client's hold, also if the write fails. The entry then follows later.
func (m *Map) release(key string, h *hold) error {
	m.holds.mu.Lock()
	defer m.holds.mu.Unlock()
	i := slices.Index(m.holds.byKey[key], h)
	defer m.holds.removeLocked(key, i)
	err := m.writeWithoutLocked(key, i)
	m.noteWriteLocked(key, err)
	return err
}

// noteWriteLocked plans another attempt at a key whose write has failed. The attempts end with the map.
func (m *Map) noteWriteLocked(key string, err error) {
	_, isFull := errors.AsType[*codec.LimitError](err)
	if !isFull && !errors.Is(err, cluster.ErrMayNotWrite) {
		return
	}
	if m.holds.stale == nil {
		m.holds.stale = make(map[string]bool)
		time.AfterFunc(rewriteInterval, m.rewriteStale)
	}
	m.holds.stale[key] = true
}

func (m *Map) rewriteStale() {
	m.holds.mu.Lock()
	defer m.holds.mu.Unlock()
	stale := m.holds.stale
	m.holds.stale = nil
	for key := range stale {
		if all := m.holds.byKey[key]; len(all) > 0 {
			m.noteWriteLocked(key, m.shared.Set(key, all[len(all)-1].value))
		} else {
			m.noteWriteLocked(key, m.shared.Delete(key))
		}
	}
}

func (m *Map) deleteOwned(key string) error {
	m.holds.mu.Lock()
	defer m.holds.mu.Unlock()
	all := m.holds.byKey[key]
	if len(all) == 0 { // the error names the node that owns the key, if there is one
		return m.explain("delete", key, m.shared.Delete(key))
	}
	i := slices.IndexFunc(all, isFromSet)
	if i < 0 {
		return fault(api.CodeRefused, "cannot delete %.80q in the map %s, because a client of this agent holds it; it is deleted when that client releases it or disconnects", key, m.spec.Name)
	}
	if err := m.writeWithoutLocked(key, i); err != nil {
		return m.explain("delete", key, err)
	}
	m.holds.removeLocked(key, i)
	return nil
}

// writeWithoutLocked gives the node's entry the state that it has without the key's hold at index i.
func (m *Map) writeWithoutLocked(key string, i int) error {
	all := m.holds.byKey[key]
	if len(all) == 1 {
		return m.shared.Delete(key)
	}
	if isLatest := i == len(all)-1; !isLatest || bytes.Equal(all[i].value, all[i-1].value) {
		return nil
	}
	return m.shared.Set(key, all[i-1].value)
}

func (hs *holds) removeLocked(key string, i int) {
	hs.byKey[key] = slices.Delete(hs.byKey[key], i, i+1)
	if len(hs.byKey[key]) == 0 {
		delete(hs.byKey, key)
	}
}
