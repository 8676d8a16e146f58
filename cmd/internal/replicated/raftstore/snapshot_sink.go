package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// syncBytes is how much of a snapshot is written between syncs. One large sync would delay writes to the log.
const syncBytes = 8 << 20

var errOutdated = errors.New("a newer snapshot is already stored")

// Create starts a snapshot, whose body must have the format of [WriteChunks].
func (s *Store) Create(version raft.SnapshotVersion, index, term uint64, servers raft.Configuration, serversIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	meta := raft.SnapshotMeta{Version: version, Index: index, Term: term, Configuration: servers, ConfigurationIndex: serversIndex}
	return s.CreateAt(meta, time.Now())
}

// CreateAt is like Create, but records changed as SnapshotInfo.Saved instead of the current time.
func (s *Store) CreateAt(meta raft.SnapshotMeta, changed time.Time) (raft.SnapshotSink, error) {
	meta.ID = snapshotName
	header, err := json.Marshal(SnapshotInfo{SnapshotMeta: meta, Lineage: s.Stats().Lineage, Saved: changed})
	if err != nil {
		return nil, err
	}
	file, err := s.disk.CreateTemp(s.dir, snapshotName+"*"+tempSuffix)
	if err != nil {
		s.fail(err)
		return nil, err
	}
	sink := &snapshotSink{store: s, file: file}
	if _, err := sink.Write(headerRecord(header)); err != nil {
		s.discard(file)
		return nil, err
	}
	return sink, nil
}

// snapshotSink writes a snapshot. A disk error makes the Store fail, because without snapshots the log would grow
// forever.
type snapshotSink struct {
	store    *Store
	file     fsutil.File
	unsynced int
}

func (*snapshotSink) ID() string { return snapshotName }

func (w *snapshotSink) Write(b []byte) (int, error) {
	n, err := w.file.Write(b)
	w.unsynced += n
	if err == nil && w.unsynced >= syncBytes {
		w.unsynced, err = 0, w.store.sync(w.file)
	}
	if err != nil {
		w.store.fail(err)
	}
	return n, context.Cause(w.store.healthy)
}

func (w *snapshotSink) Cancel() error {
	w.store.discard(w.file)
	return nil
}

func (w *snapshotSink) Close() error {
	s := w.store
	defer s.discard(w.file)
	if err := s.sync(w.file); err != nil {
		s.fail(err)
		return err
	}
	info, _, err := verifySnapshot(w.file)
	if errors.Is(err, ErrNewerFormat) {
		s.fail(err) // no retry can succeed, so make the server report the error
	}
	if err != nil {
		return err
	}
	var outdated error
	err = s.write(func() error {
		if info.Index < s.contents.snapshot.Index {
			outdated = errOutdated
			return nil
		}
		if err := s.rename(w.file, snapshotName); err != nil {
			return err
		}
		kept := s.contents.entries.compact(&info.SnapshotMeta)
		if kept.lastIndex() < s.contents.entries.lastIndex() {
			return ErrReopen // Raft caches the last index, and would reject every further entry
		}
		return s.rewriteLog(kept, info)
	})
	return errors.Join(err, outdated)
}
