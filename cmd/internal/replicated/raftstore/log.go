package raftstore

import (
	"encoding/binary"
	"fmt"
	"maps"
	"time"

	"github.com/hashicorp/raft"
)

func (s *Store) FirstIndex() (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.contents.entries) == 0 {
		return 0, nil
	}
	return s.contents.entries[0].Index, nil
}

func (s *Store) LastIndex() (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.contents.entries.lastIndex(), nil
}

// GetLog sets AppendedAt to the time at which this server stored the entry, by its own clock.
func (s *Store) GetLog(index uint64, into *raft.Log) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.contents.entries.at(index)
	if e == nil {
		return raft.ErrLogNotFound
	}
	*into = *e
	return nil
}

func (s *Store) StoreLog(e *raft.Log) error { return s.StoreLogs([]*raft.Log{e}) }

func (s *Store) StoreLogs(logs []*raft.Log) error {
	return s.write(func() error {
		added, now := make(entries, len(logs)), time.Now()
		for i, e := range logs {
			if want := s.contents.entries.lastIndex() + uint64(i) + 1; e.Index != want {
				return fmt.Errorf("got log entry %d instead of %d", e.Index, want)
			}
			added[i] = &raft.Log{Index: e.Index, Term: e.Term, Type: e.Type, Data: e.Data, AppendedAt: now}
			s.file.addEntry(added[i])
		}
		return s.commit(func(c *Contents) {
			c.entries = append(c.entries, added...)
			c.meta.Records += int64(len(added))
			s.uncompacted += added.cost()
		})
	})
}

// DeleteRange implements raft.LogStore for the end of the log, which a new leader may overwrite.
func (s *Store) DeleteRange(first, last uint64) error {
	return s.write(func() error {
		if first <= s.contents.snapshot.Index || last < s.contents.entries.lastIndex() {
			return fmt.Errorf("cannot delete log entries %d to %d", first, last)
		}
		s.file.addTruncation(first)
		return s.commit(func(c *Contents) {
			c.entries = c.entries.before(first)
			c.meta.Records++
		})
	})
}

// commit syncs the pending records, and then applies the same change in memory.
func (s *Store) commit(change func(*Contents)) error {
	if err := s.file.flush(s.measuredSync); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.contents)
	s.logBytes = s.file.allocated
	return nil
}

func (s *Store) Get(key []byte) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.contents.meta.Votes[string(key)], nil
}

func (s *Store) GetUint64(key []byte) (uint64, error) {
	value, err := s.Get(key)
	if len(value) != 8 {
		return 0, err
	}
	return binary.BigEndian.Uint64(value), err
}

// Term returns Raft's current term, as last stored. It never waits for the disk.
func (s *Store) Term() uint64 {
	term, _ := s.GetUint64([]byte("CurrentTerm")) // Raft's key; reading cannot fail
	return term
}

// Set reports errors only through [Store.Healthy].
func (s *Store) Set(key, value []byte) error {
	s.updateMeta(func(meta *logMeta) {
		meta.Votes = maps.Clone(meta.Votes)
		meta.Votes[string(key)] = value
	})
	return nil
}

func (s *Store) SetUint64(key []byte, n uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, n))
}

// MarkRestored makes every later Open fail with ErrRestored.
func (s *Store) MarkRestored() {
	s.updateMeta(func(meta *logMeta) { meta.IsRestored = true })
}

func (s *Store) updateMeta(change func(*logMeta)) {
	_ = s.write(func() error { // Healthy reports the error
		meta := s.contents.meta
		meta.Records++
		change(&meta)
		s.file.addMeta(meta)
		return s.commit(func(c *Contents) { c.meta = meta })
	})
}
