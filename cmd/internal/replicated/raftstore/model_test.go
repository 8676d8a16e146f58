package raftstore

import (
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/hashicorp/raft"
)

var (
	testIdentity = Identity{Lineage: Lineage{ID: "outbox", Generation: 3}, Node: "a", Disk: "1"}
	termKey      = []byte("term")
)

// model is what a Store shows to Raft. Its methods return a changed copy.
type model struct {
	identity Identity
	term     uint64 // in the stable store
	snapshot modelEntry
	log      []modelEntry
	records  int64
}

type modelEntry struct {
	index, term uint64
	kind        raft.LogType
	data        string
}

func (e modelEntry) String() string {
	return fmt.Sprintf("%d/%d:%d:%.4s:%08x", e.index, e.term, e.kind, e.data, crc32.ChecksumIEEE([]byte(e.data)))
}

func (m model) String() string {
	return fmt.Sprintf("%v, term %d, snapshot %v, log %v, %d records", m.identity, m.term, m.snapshot, m.log, m.records)
}

func (m model) last() modelEntry {
	if len(m.log) == 0 {
		return modelEntry{}
	}
	return m.log[len(m.log)-1]
}

func (m model) withTerm(term uint64) model {
	m.term = term
	m.records++
	return m
}

func (m model) withEntry(e modelEntry) model {
	m.log = append(slices.Clone(m.log), e)
	m.records++
	return m
}

func (m model) withoutEntriesFrom(index uint64) model {
	m.log = m.log[:index-m.log[0].index]
	m.records++
	return m
}

// withSnapshot assumes that the log is too small to be compacted.
func (m model) withSnapshot(snapshot modelEntry) model {
	m.snapshot = snapshot
	if !slices.ContainsFunc(m.log, func(e modelEntry) bool { return e.index == snapshot.index && e.term == snapshot.term }) {
		m.log = []modelEntry{{index: snapshot.index, term: snapshot.term, kind: raft.LogNoop}}
	}
	return m
}

// modelOf reads a Store through the methods that Raft uses.
func modelOf(s *Store) (model, error) {
	stats := s.Stats()
	m := model{identity: stats.Identity, records: stats.Records}
	term, termErr := s.GetUint64(termKey)
	first, firstErr := s.FirstIndex()
	last, lastErr := s.LastIndex()
	snapshots, listErr := s.List()
	if err := errors.Join(termErr, firstErr, lastErr, listErr); err != nil {
		return m, err
	}
	m.term = term
	for index := max(first, 1) - 1; index <= last+1; index++ {
		var e raft.Log
		err := s.GetLog(index, &e)
		if isInLog := index >= max(first, 1) && index <= last; isInLog != (err == nil) {
			return m, fmt.Errorf("entry %d of a log from %d to %d: %v", index, first, last, err)
		}
		if err == nil {
			m.log = append(m.log, modelEntry{e.Index, e.Term, e.Type, string(e.Data)})
		}
	}
	if len(snapshots) == 0 {
		return m, nil
	}
	m.snapshot = modelEntry{index: snapshots[0].Index, term: snapshots[0].Term}
	_, body, err := s.Open(snapshots[0].ID)
	if err != nil {
		return m, err
	}
	defer body.Close()
	err = ReadChunks(body, func(chunk []byte) error {
		m.snapshot.data += string(chunk)
		return nil
	})
	return m, err
}
