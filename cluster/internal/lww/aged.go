package lww

import (
	"encoding/binary"
	"fmt"
	"iter"
	"sync/atomic"
	"time"
)

// MinAge is the lowest maximum age, and the precision of expiry.
const MinAge = time.Millisecond

// Aged is a Replica whose values and tombstones expire. The stamp of an entry is its end, which its writer fixes. So
// no entry outlasts one that beats it, and replicas with different ages hold the same. Of two entries with the same
// end, the later write wins.
//
// Each replica applies its own clock, and no peer can make it expire anything. An expired entry is hidden at once, and
// dropped later with its generation; see generations.go. agedclock.go deals with clocks that step.
type Aged struct {
	savable
	age uint64 // of its own writes

	clock       steadyClock
	generations generations
	due         uint64 // no entry above the horizon has a lower stamp
	held        int    // the size with the expired entries
	rewound     bool   // since the last Tend

	// The horizon is current until the time of day or the uptime reaches its bound, in microseconds.
	staleAtStamp, staleAtUptime atomic.Uint64
}

// NewAged returns an empty map. Its Tend must be called.
func NewAged(config Config, maxAge time.Duration) *Aged {
	m := &Aged{age: micros(maxAge)}
	m.init(config)
	m.generations = newGenerations()
	m.refresh = m.expireIfStale
	m.clock.set(config, config.stamp())
	m.Maintain()
	return m
}

// expireIfStale spares most readers the lock for writing. With it a watcher would fall behind a busy writer.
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

// expireLocked hides what has expired, and returns the time.
func (m *Aged) expireLocked() (now uint64) {
	stamp, uptime := m.config.stamp(), micros(m.config.Uptime()) // first, so that the bounds err early
	now = m.clock.read(m.config)
	step := micros(MinAge) // so that not each call of a busy map sweeps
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
			m.touchLocked() // saves the time, for a restart with an earlier clock
		})
	}
	m.horizon = horizon
}

// Maintain tells watchers of expired keys, and frees their memory.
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

// Set implements Replica.
func (m *Aged) Set(key string, value []byte) ([]byte, error) {
	return m.write(entry{Key: []byte(key), Value: value})
}

// Delete deletes a key, also one that this replica has not heard of.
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
	if e.Deleted { // as in Plain; a value would outlive its age by that much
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

// parseAged returns the entries of a change or a copy. Only a copy has the time at which it was sent.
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

// Merge implements Replica. It also fails for entries that are too far in the future, and applies the others.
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
		if e.Stamp <= now && e.Stamp-e.TTL/2 > sent { // expired here, and young for its sender
			late = e
		}
		if m.generations.hasDropped(e) {
			// The entry has expired, and would bring its generation back into the summary.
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

// Snapshot implements Replica.
func (m *Aged) Snapshot() []byte { return m.Diff(nil) }

// Summary implements Replica.
func (m *Aged) Summary() []byte {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.generations.summary()
}

// Diff implements Replica.
func (m *Aged) Diff(summary []byte) []byte { return whole(m, summary) }

// Slices implements Replica. An asker that lacks nothing still gets the time, which compareClocks may wait for.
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

// Identify implements Replica.
func (*Aged) Identify(change []byte) (key string, rank uint64, ok bool) {
	return identify(formatAgedChange, change)
}

// agedChunkHead is the size of the time, which precedes the entries of a chunk.
const agedChunkHead = 8

// Chunks implements mapfile.Source.
func (m *Aged) Chunks(round uint64) iter.Seq[[]byte] {
	return m.chunks(round, func(b []byte) []byte {
		return binary.BigEndian.AppendUint64(b, m.clock.last)
	})
}

// SavedSize implements mapfile.Source.
func (m *Aged) SavedSize() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.held
}

// Check implements mapfile.Source.
func (*Aged) Check(chunk []byte) error {
	if len(chunk) < agedChunkHead || binary.BigEndian.Uint64(chunk) > maxStamp {
		return errMalformed
	}
	return checkEntries(chunk[agedChunkHead:], isAged)
}

// Restore implements mapfile.Source.
func (m *Aged) Restore(chunk []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if saved := binary.BigEndian.Uint64(chunk); saved > m.clock.read(m.config) {
		// The clock is behind that of the last run. Expired keys must not return.
		m.clock.set(m.config, saved)
	}
	now := m.expireLocked()
	m.dropLocked()
	for e := range entriesOf(chunk[agedChunkHead:]) {
		if e.Stamp <= m.horizon { // it may have expired while the node was down
			m.touchLocked()
		}
		if old := m.table.Get(e.Key, 0); beats(e, old) && !m.generations.hasDropped(e) {
			m.putLocked(old, e, now)
		}
	}
}
