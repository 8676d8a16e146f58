package lww

import (
	"encoding/binary"
	"fmt"
	"iter"
	"sync/atomic"
	"time"
)

// MinAge is the smallest allowed maximum age, and the granularity of expiry.
const MinAge = time.Millisecond

// Aged is a Replica whose values and tombstones expire. An entry's stamp is its expiry time, which its writer sets.
// An entry therefore never outlives one that supersedes it, and replicas with different maximum ages hold the same
// entries. If two entries have the same expiry time, the later write wins.
//
// Each replica expires entries by its own clock, so no peer can make it expire anything. An expired entry is hidden
// immediately, and is dropped later together with its generation; see generations.go. agedclock.go handles clock
// jumps.
type Aged struct {
	savable
	age uint64 // TTL of this replica's writes, in microseconds

	clock       steadyClock
	generations generations
	due         uint64 // lower bound on the stamps of unexpired entries
	held        int    // size including expired entries
	rewound     bool   // the clock was set back since the last Maintain

	// m.horizon needs no update until the wall clock or the uptime reaches these values, in microseconds.
	staleAtStamp, staleAtUptime atomic.Uint64
}

// NewAged returns an empty map. The caller must call Maintain regularly.
func NewAged(config Config, maxAge time.Duration) *Aged {
	m := &Aged{age: micros(maxAge)}
	m.init(config)
	m.generations = newGenerations()
	m.refresh = m.expireIfStale
	m.clock.set(config, config.stamp())
	m.Maintain()
	return m
}

// expireIfStale expires entries only if m.horizon is outdated, so that most reads avoid the write lock. A watcher would
// otherwise fall behind a busy writer.
func (m *Aged) expireIfStale() {
	if m.config.stamp() >= m.staleAtStamp.Load() || micros(m.config.Uptime()) >= m.staleAtUptime.Load() {
		m.expire()
	}
}

func (m *Aged) expire() (now uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.expireLocked()
}

// expireLocked hides the expired entries, and returns the map's current time.
func (m *Aged) expireLocked() (now uint64) {
	// Read these before m.clock, so that staleAtStamp and staleAtUptime err on the early side.
	stamp, uptime := m.config.stamp(), micros(m.config.Uptime())
	now = m.clock.read(m.config)
	step := micros(MinAge) // round up, so that a busy map does not sweep on every call
	horizon := (now + step - 1) / step * step
	m.raiseHorizonLocked(horizon)
	m.staleAtStamp.Store(stamp + horizon - now)
	m.staleAtUptime.Store(uptime + horizon - now)
	return now
}

func (m *Aged) raiseHorizonLocked(horizon uint64) {
	if horizon <= m.horizon {
		return
	}
	if horizon >= m.due {
		m.due = m.table.Sweep(m.horizon, horizon, func(e entry) {
			m.accountLocked(e, entry{}, entry{})
			m.touchLocked() // save the current time, in case the node restarts with an earlier clock
		})
	}
	m.horizon = horizon
}

// Maintain notifies watchers of expired keys, and frees their memory.
func (m *Aged) Maintain() Needs {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.expireLocked()
	needs := Needs{Forgotten: m.dropLocked() || m.rewound, Fetch: m.rewound || m.isClockAheadLocked(now)}
	m.rewound = false
	next := min(m.due, m.generations.nextDrop(), m.horizon+m.age)
	needs.Next = min(duration(excess(next, m.horizon)), maintainInterval)
	return needs
}

// dropLocked drops the generations that have expired, and reports whether the summary has changed.
func (m *Aged) dropLocked() bool {
	if m.horizon < m.generations.nextDrop() {
		return false
	}
	mark := m.generations.mark()
	if !m.generations.dropBefore(m.horizon) {
		return m.generations.mark() != mark
	}
	for e := range m.table.All() {
		if m.generations.hasDropped(e) {
			m.table.Remove(e.Key, 0)
			m.held -= entrySize(e)
		}
	}
	m.touchLocked() // lets the file shrink
	return true
}

func (m *Aged) Set(key string, value []byte) ([]byte, error) {
	return m.write(entry{Key: []byte(key), Value: value})
}

// Delete deletes a key, even one that this replica has not seen.
func (m *Aged) Delete(key string) ([]byte, error) {
	return m.write(entry{Key: []byte(key), Deleted: true})
}

func (m *Aged) write(e entry) (change []byte, err error) {
	if err := checkKey(e.Key); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	old, now := m.table.Get(e.Key, 0), m.expireLocked()
	earliest := now
	// For a deletion, add the previous writer's clock offset, as Plain.write does. Adding the offset to a value would
	// extend its lifetime beyond the TTL.
	if e.Deleted {
		earliest += old.Ahead
	}
	written := max(earliest, writtenAt(old)+1)
	if written > maxStamp-m.age {
		return nil, errEndOfTime
	}
	e.Stamp = max(written+m.age, old.Stamp)
	e.TTL = e.Stamp - written
	if err := m.checkCapacityLocked(old, e, m.config.MaxWritten); err != nil {
		return nil, err
	}
	e.Round = m.touchLocked()
	m.putLocked(old, e, now)
	return changeOf(formatAgedChange, e), nil
}

func (m *Aged) checkCapacityLocked(old, e entry, limit int) error {
	if err := checkCapacity(m.Size(), m.growthLocked(old, e), limit); err != nil {
		return fmt.Errorf("%w; keys count toward the limit for %v, even after deletion, so lower the maximum age or split the data across several maps", err, duration(m.age))
	}
	if err := checkCapacity(m.held, entrySize(e)-entrySize(old), m.config.MaxMerged); err != nil {
		return fmt.Errorf("%w, including expired keys that are not freed yet; try again later, or split the data across several maps", err)
	}
	return nil
}

func (m *Aged) putLocked(old, e entry, now uint64) {
	m.generations.add(e)
	if old.Stamp != 0 {
		m.generations.remove(old)
	}
	m.held += entrySize(e) - entrySize(old)
	m.due = min(m.due, e.Stamp)
	e.Ahead = excess(writtenAt(e), now)
	m.replaceLocked(old, e, entry{})
}

// parseAged returns the entries in a change or a diff. sent is the sender's clock, which only a diff includes.
func parseAged(b []byte) (sent uint64, list []byte, err error) {
	switch {
	case len(b) == 0:
		return 0, nil, nil
	case b[0] == formatAgedChange:
		list = b[1:]
	case b[0] != formatAgedCopy:
		return 0, nil, errFormat
	case len(b) < 1+8:
		return 0, nil, errMalformed
	default:
		sent, list = binary.BigEndian.Uint64(b[1:]), b[1+8:]
	}
	return sent, list, checkEntries(list, isAged)
}

// Merge returns an error for entries that are too far in the future, but applies the others.
func (m *Aged) Merge(b []byte) error {
	sent, list, err := parseAged(b)
	if err != nil {
		return err
	}
	if sent != 0 {
		m.compareClocks(sent)
	}
	var future futureWrite
	var late entry
	now := m.expire()
	err = m.applyAll(list, func(e entry) error {
		old := m.table.Get(e.Key, 0)
		if !beats(e, old) {
			return nil
		}
		if isTooFarAhead(e, now) {
			return futureError{string(e.Key), writtenAt(e) - now}
		}
		// The entry has expired here, but is less than half its TTL old by the sender's clock.
		if e.Stamp <= now && e.Stamp-e.TTL/2 > sent {
			late = e
		}
		if m.generations.hasDropped(e) {
			// The entry has expired, and storing it would bring its generation back into the summary.
			return nil
		}
		if err := m.checkCapacityLocked(old, e, m.config.MaxMerged); err != nil {
			return err
		}
		future.note(old, e, now)
		e.Round = m.touchLocked()
		m.putLocked(old, e, now)
		return nil
	})
	future.report(m.config)
	if late.Stamp != 0 {
		m.config.Warn("a write to a shared map expired before it arrived; synchronize the nodes' clocks, or raise the maximum age",
			"key", string(late.Key), "age", duration(now-writtenAt(late)).Round(time.Millisecond), "max_age", duration(late.TTL))
	}
	return err
}

func (m *Aged) Snapshot() []byte { return m.Diff(nil) }

func (m *Aged) Summary() []byte {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.generations.summary()
}

func (m *Aged) Diff(summary []byte) []byte { return whole(m, summary) }

// Slices gives this replica's time even to a requester that lacks no entries, so that the requester can check its own
// clock.
func (m *Aged) Slices(summary []byte, size int) (total int, next func() []byte) {
	m.mu.Lock()
	now := m.expireLocked()
	own, v := m.generations.clone(), m.clone(nil)
	m.mu.Unlock()
	if len(summary) == 0 && len(own.sums) == 0 {
		return noSlices()
	}
	head := binary.BigEndian.AppendUint64([]byte{formatAgedCopy}, now)
	return sliceWanted(head, v, own.lackedBy(summary), size)
}

func (*Aged) Identify(change []byte) (key string, rank uint64, ok bool) {
	return identify(formatAgedChange, change)
}

// agedChunkHead is the size of the timestamp that precedes a chunk's entries.
const agedChunkHead = 8

func (m *Aged) Chunks(round uint64) iter.Seq[[]byte] {
	return m.chunks(round, func(b []byte) []byte {
		return binary.BigEndian.AppendUint64(b, m.clock.last)
	})
}

func (m *Aged) SavedSize() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.held
}

func (*Aged) Check(chunk []byte) error {
	if len(chunk) < agedChunkHead || binary.BigEndian.Uint64(chunk) > maxStamp {
		return errMalformed
	}
	return checkEntries(chunk[agedChunkHead:], isAged)
}

func (m *Aged) Restore(chunk []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if saved := binary.BigEndian.Uint64(chunk); saved > m.clock.read(m.config) {
		// The clock is behind that of the previous run. Advance it, so that expired keys do not reappear.
		m.clock.set(m.config, saved)
	}
	now := m.expireLocked()
	m.dropLocked()
	for e := range entriesOf(chunk[agedChunkHead:]) {
		if e.Stamp <= m.horizon { // the entry may have expired while the node was down
			m.touchLocked()
		}
		if old := m.table.Get(e.Key, 0); beats(e, old) && !m.generations.hasDropped(e) {
			m.putLocked(old, e, now)
		}
	}
}
