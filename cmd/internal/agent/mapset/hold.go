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
	// maxHoldBytes limits the memory of all clients' holds. The map's own limit is not enough, because many holds can
	// share one key.
	maxHoldBytes = 64 << 20

	// holdOverhead is the memory that a hold uses here and in its session, in addition to its key and value.
	holdOverhead = 1 << 10

	rewriteInterval = time.Second
)

// holds lets several local clients share the node's single entry for a key of an owned map. The entry has the value
// of the key's most recent hold, and is deleted with the last hold.
type holds struct {
	mu    await.Mutex        // held while writing to the map, so that entries stay consistent with byKey
	byKey map[string][]*hold // oldest first; never empty
	// stale lists the keys that could not be updated after a release. It is non-nil while rewriteStale is scheduled.
	stale map[string]bool
}

// A hold is one claim on a key.
type hold struct {
	value   json.RawMessage
	fromSet bool // created by Map.Set; at most one per key
}

func isFromSet(h *hold) bool { return h.fromSet }

// Hold sets a key until release is called. Call release exactly once. The key then remains only if it has other holds.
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

// release removes a client's hold even if the write fails, as it does if the policy no longer lets this node write. In
// that case the entry is updated later.
func (m *Map) release(key string, h *hold) error {
	m.holds.mu.Lock()
	defer m.holds.mu.Unlock()
	i := slices.Index(m.holds.byKey[key], h)
	defer m.holds.removeLocked(key, i)
	err := m.writeWithoutLocked(key, i)
	m.noteWriteLocked(key, err)
	return err
}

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
	if len(all) == 0 { // call Delete anyway, because its error names any node that owns the key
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

// writeWithoutLocked updates the node's entry for key as if the hold at index i were removed.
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
