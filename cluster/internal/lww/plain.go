package lww

import (
	"fmt"
	"iter"
	"time"
)

// Plain is a Replica that never drops entries. A deleted key is kept as a tombstone, because any replica may still have
// the old value. Without the tombstone, that value would look like a new write.
//
// Each key has its own hybrid logical clock. A write is stamped with the wall clock, or later if the key's last write
// requires it. A single clock for the whole map would also work, but one wrong timestamp would then affect all keys.
type Plain struct {
	savable
	sums sums
	dead int // bytes used by tombstones
}

func NewPlain(config Config) *Plain {
	m := new(Plain)
	m.init(config)
	return m
}

func (m *Plain) Set(key string, value []byte) ([]byte, error) {
	return m.write(entry{Key: []byte(key), Value: value})
}

// SetDefault writes a value that loses to every other write. It returns a nil change if the value lost.
func (m *Plain) SetDefault(key string, value []byte) ([]byte, error) {
	return m.write(entry{Key: []byte(key), Value: value, Stamp: defaultStamp})
}

// Delete deletes a key, even one that this replica has not seen.
func (m *Plain) Delete(key string) ([]byte, error) {
	return m.write(entry{Key: []byte(key), Deleted: true})
}

func (m *Plain) write(e entry) (change []byte, err error) {
	if err := checkKey(e.Key); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	old, now := m.table.Get(e.Key, 0), m.config.stamp()
	if e.Stamp != defaultStamp {
		// Add the previous writer's clock offset. Otherwise, that node's writes during a partition would beat this
		// one even if they happened earlier.
		e.Stamp, err = stampAfter(old.Stamp, now+old.Ahead)
	}
	if err != nil || !beats(e, old) {
		return nil, err
	}
	if err := m.checkCapacityLocked(old, e, m.config.MaxWritten); err != nil {
		return nil, err
	}
	e.Round = m.touchLocked()
	m.putLocked(old, e, now)
	return changeOf(formatPlain, e), nil
}

func (m *Plain) checkCapacityLocked(old, e entry, limit int) error {
	err := checkCapacity(m.Size(), m.growthLocked(old, e), limit)
	switch {
	case err == nil:
		return nil
	case m.dead > limit/4:
		return fmt.Errorf("%w; %d deleted keys permanently use %d bytes, so reuse keys or switch to a map with a maximum age or owned keys",
			err, m.sums.entries-m.live, m.dead)
	}
	return fmt.Errorf("%w; delete keys, split the data across several maps, or switch to a map with a maximum age or owned keys", err)
}

func (m *Plain) putLocked(old, e entry, now uint64) {
	bucket := bucketOf(e.Key)
	m.sums.add(bucket, entryHash(e))
	if old.Stamp != 0 {
		m.sums.remove(bucket, entryHash(old))
	}
	if old.Deleted {
		m.dead -= entrySize(old)
	}
	if e.Deleted {
		m.dead += entrySize(e)
	}
	e.Ahead = excess(e.Stamp, now)
	m.replaceLocked(old, e, entry{})
}

func (m *Plain) Merge(b []byte) error {
	if len(b) == 0 {
		return nil
	}
	if b[0] != formatPlain {
		return errFormat
	}
	if err := checkEntries(b[1:], isAgeless); err != nil {
		return err
	}
	var future futureWrite
	defer future.report(m.config)
	return m.applyAll(b[1:], func(e entry) error {
		old := m.table.Get(e.Key, 0)
		if !beats(e, old) {
			return nil
		}
		if err := m.checkCapacityLocked(old, e, m.config.MaxMerged); err != nil {
			return err
		}
		now := m.config.stamp()
		future.note(old, e, now)
		e.Round = m.touchLocked()
		m.putLocked(old, e, now)
		return nil
	})
}

// farAhead is the smallest forward jump of a key's clock that triggers a warning.
const farAhead = time.Minute

// futureWrite records the last entry in a merge that moved its key's clock forward by more than farAhead.
type futureWrite struct {
	key   []byte
	ahead uint64
}

func (f *futureWrite) note(old, e entry, now uint64) {
	if writtenAt(e) > now+old.Ahead+micros(farAhead) {
		f.key, f.ahead = e.Key, writtenAt(e)-now
	}
}

func (f *futureWrite) report(config Config) {
	if f.ahead > 0 {
		config.Warn("a write to a shared map has a timestamp in the future; synchronize the nodes' clocks",
			"key", string(f.key), "ahead", duration(f.ahead).Round(time.Second))
	}
}

func (m *Plain) Snapshot() []byte { return m.Diff(nil) }

func (m *Plain) Summary() []byte {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.sums.summary(keysPerSum)
}

func (m *Plain) Diff(summary []byte) []byte { return whole(m, summary) }

func (m *Plain) Slices(summary []byte, size int) (total int, next func() []byte) {
	m.mu.RLock()
	buckets, v := m.sums.differing(summary), m.clone(nil)
	m.mu.RUnlock()
	if buckets == nil {
		return noSlices()
	}
	head := []byte{formatPlain}
	total, next = sliceWanted(head, v, buckets.hasEntry, size)
	if total == len(head) {
		return noSlices()
	}
	return total, next
}

func (*Plain) Identify(change []byte) (key string, rank uint64, ok bool) {
	return identify(formatPlain, change)
}

// A chunk is a list of entries.
func (m *Plain) Chunks(round uint64) iter.Seq[[]byte] {
	return m.chunks(round, func(b []byte) []byte { return b })
}

func (m *Plain) SavedSize() int { return m.Size() }

func (*Plain) Check(chunk []byte) error { return checkEntries(chunk, isAgeless) }

func (m *Plain) Restore(chunk []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.config.stamp()
	for e := range entriesOf(chunk) {
		if old := m.table.Get(e.Key, 0); beats(e, old) {
			m.putLocked(old, e, now)
		}
	}
}
