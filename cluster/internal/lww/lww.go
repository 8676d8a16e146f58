// Package lww is a map of strings in which the last write of each key wins. Its replicas become equal, in whatever
// order they get the same changes, and however often. format.go has the bytes.
//
// Each key has a hybrid logical clock. A write is stamped with the time of day, or later if the key's last write
// requires it. One clock for the whole map would do as well, but a single wrong time would then move all keys.
//
// A deleted key is kept, without its value, as long as the map. Any replica may still have the value, and nothing
// else could tell that value from a new one.
package lww

import (
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// MaxKey limits a key, in bytes.
const MaxKey = 1024

// Config has the limits and the surroundings of a Map.
type Config struct {
	MaxWritten int // size up to which writes may make the map grow
	MaxMerged  int // size up to which merges may

	Now func() time.Time

	// Changed is called for a key whose value has changed, appeared or gone, under the map's lock.
	Changed func(key string)

	// Ahead is called for a merged write that has moved the clock of its key so far into the future, under the map's lock.
	Ahead func(key string, by time.Duration)
}

// Map is one replica. Its methods are safe for concurrent use.
type Map struct {
	config Config

	mu      sync.RWMutex
	buckets [bucketCount]bucket
	keys    int // deleted ones included
	live    int
	size    int // of the entries in a snapshot
	dead    int // the part of size that deleted keys take
}

// bucketCount is the number of parts that replicas compare. A lost change costs a part: 16 KiB of a map of 16 MiB.
const bucketCount = 1024

type bucket struct {
	entries map[string]entry
	sum     uint64 // of their hashes
}

// entry is the last write of a key.
type entry struct {
	write
	hash  uint64
	ahead uint64 // of this node's clock, when the write arrived
}

// write is a value or a deletion, with its time.
type write struct {
	stamp   uint64 // in Unix microseconds, from 1 to maxStamp
	deleted bool
	value   string
}

const (
	defaultStamp = 1
	maxStamp     = math.MaxInt64
)

// beats reports whether w wins over another write of the same key. The zero write loses to all.
func (w write) beats(other write) bool {
	switch {
	case w.stamp != other.stamp:
		return w.stamp > other.stamp
	case w.deleted != other.deleted:
		return w.deleted
	}
	return w.value > other.value
}

func (w write) isLive() bool { return w.stamp != 0 && !w.deleted }

// New returns an empty map.
func New(config Config) *Map { return &Map{config: config} }

func (m *Map) bucketOf(key string) *bucket {
	h := fnv.New32a()
	_, _ = h.Write([]byte(key))
	sum := h.Sum32()
	return &m.buckets[(sum^sum>>16)%bucketCount]
}

func (m *Map) now() uint64 { return uint64(max(defaultStamp+1, m.config.Now().UnixMicro())) }

// Get returns the value of a key.
func (m *Map) Get(key string) (value string, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.bucketOf(key).entries[key]
	return e.value, e.isLive()
}

// Values returns a copy of all keys that have a value.
func (m *Map) Values() map[string]string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	values := make(map[string]string, m.live)
	for i := range m.buckets {
		for key, e := range m.buckets[i].entries {
			if e.isLive() {
				values[key] = e.value
			}
		}
	}
	return values
}

// Set writes a value, and returns the change for other replicas. Errors: *codec.LimitError.
func (m *Map) Set(key, value string) ([]byte, error) { return m.write(key, write{value: value}) }

// SetDefault writes a value that loses to all others. It returns no change if the value has lost.
func (m *Map) SetDefault(key, value string) ([]byte, error) {
	return m.write(key, write{stamp: defaultStamp, value: value})
}

// Len returns the number of keys that have a value.
func (m *Map) Len() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.live
}

// Delete deletes a key, also one that this replica has not heard of, and returns the change for other replicas.
// Errors: *codec.LimitError, but never for a key that the map has.
func (m *Map) Delete(key string) ([]byte, error) { return m.write(key, write{deleted: true}) }

var errEndOfTime = errors.New("the key's last write has the latest time that there is; use another key")

func (m *Map) write(key string, w write) ([]byte, error) {
	if len(key) > MaxKey {
		return nil, &codec.LimitError{What: "key", Size: len(key), Limit: MaxKey}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	old, now := m.bucketOf(key).entries[key], m.now()
	if old.stamp == maxStamp {
		return nil, errEndOfTime
	}
	// The clock of the last writer has gone on meanwhile. Without that, its later writes would beat this one also
	// if they were made before it, behind a partition.
	if w.stamp != defaultStamp {
		w.stamp = min(max(now+old.ahead, old.stamp+1), maxStamp)
	}
	if !w.beats(old.write) {
		return nil, nil
	}
	if growth := entrySize(key, w) - entrySize(key, old.write); growth > 0 && m.size+growth > m.config.MaxWritten {
		return nil, m.fullError(growth, m.config.MaxWritten)
	}
	m.put(key, w, now)
	return appendEntry([]byte{version}, key, w), nil
}

// fullError says that the map cannot grow. m.mu is held.
func (m *Map) fullError(growth, limit int) error {
	err := &codec.LimitError{What: "map", Size: m.size + growth, Limit: limit}
	if m.dead > limit/4 {
		return fmt.Errorf("%w; %d deleted keys take %d bytes of it for good, so reuse keys or move to a map of another name", err, m.keys-m.live, m.dead)
	}
	return fmt.Errorf("%w; delete keys, or divide the data among several maps", err)
}

// put stores a write that beats the key's present one. m.mu is held.
func (m *Map) put(key string, w write, now uint64) {
	b := m.bucketOf(key)
	if b.entries == nil {
		b.entries = make(map[string]entry)
	}
	old := b.entries[key]
	e := entry{write: w, hash: entryHash(key, w), ahead: w.stamp - min(now, w.stamp)}
	b.entries[key] = e
	b.sum += e.hash - old.hash
	m.account(key, old.write, -1)
	m.account(key, w, 1)
	if old.isLive() != w.isLive() || old.value != w.value {
		m.config.Changed(key)
	}
}

// account adds a write to the map's figures, or with a sign of -1 takes it out. m.mu is held.
func (m *Map) account(key string, w write, sign int) {
	if w.stamp == 0 {
		return
	}
	m.keys += sign
	m.size += sign * entrySize(key, w)
	if w.deleted {
		m.dead += sign * entrySize(key, w)
	} else {
		m.live += sign
	}
}

// farAhead is the step of a key's clock that Config.Ahead is told of.
const farAhead = time.Minute

// mergeStep is the number of entries that Merge applies at a time, so that readers do not wait for a whole snapshot.
const mergeStep = 1024

// Merge applies a change, a snapshot or a difference. If that is malformed, it applies nothing. If the map is
// full, it applies what does not make it grow.
func (m *Map) Merge(b []byte) (err error) {
	rest, err := checkEntries(b)
	for len(rest) > 0 {
		var full error
		rest, full = m.mergeSome(rest)
		if full != nil {
			err = full
		}
	}
	return err
}

func (m *Map) mergeSome(entries []byte) (rest []byte, full error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.now()
	for i := 0; i < mergeStep && len(entries) > 0; i++ {
		var raw rawEntry
		raw, entries, _ = cutEntry(entries)
		key, w := string(raw.key), write{stamp: raw.stamp, deleted: raw.deleted, value: string(raw.value)}
		old := m.bucketOf(key).entries[key]
		if !w.beats(old.write) {
			continue
		}
		if growth := entrySize(key, w) - entrySize(key, old.write); growth > 0 && m.size+growth > m.config.MaxMerged {
			full = m.fullError(growth, m.config.MaxMerged)
			continue
		}
		if expected := now + old.ahead + uint64(farAhead.Microseconds()); w.stamp > expected {
			m.config.Ahead(key, time.UnixMicro(int64(w.stamp)).Sub(time.UnixMicro(int64(now))))
		}
		m.put(key, w, now)
	}
	return entries, full
}
