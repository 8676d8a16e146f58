package raftstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

const (
	tempSuffix = ".tmp"

	// maxWriteTime is how long a write to the log may take before the Store fails. Otherwise a leader with a stalled
	// disk would stay the leader, because it keeps sending heartbeats.
	maxWriteTime = 10 * time.Second
)

// ErrReopen means that the files are intact, but the Store must be reopened and its Raft server restarted.
var ErrReopen = errors.New("the server's state in memory no longer matches its log")

// ErrRestored is an ErrUntrusted for files that are intact but may be outdated.
var ErrRestored = damaged("its files were copied or restored from a backup")

// SyncFunc makes a file's data durable. It is [Sync], except in tests.
type SyncFunc func(fsutil.File) error

// Store implements raft.LogStore, raft.StableStore and raft.SnapshotStore. It compacts the log itself, so
// raft.Config.TrailingLogs must be unlimited.
//
// After a write error, the Store fails permanently. Set does not return that error, because Raft panics if it cannot
// store a term. Raft may therefore believe that a lost vote was stored, so the server's transport must send nothing
// once [Store.Healthy] is done.
type Store struct {
	disk    fsutil.Disk
	dir     string
	sync    SyncFunc
	healthy context.Context
	fail    context.CancelCauseFunc

	writing await.Mutex // held during disk writes, which do not block readers
	file    *logFile

	mu               sync.Mutex // changing contents requires both mu and writing
	contents         Contents
	logBytes         int64
	uncompacted      int64 // approximate memory used by the entries after the snapshot
	snapshotIsFaulty bool
	syncs            syncMeter
}

// Create creates the files of a new voter in dir.
func Create(dir string, id Identity, sync SyncFunc) (*Store, error) {
	return create(fsutil.OS{}, dir, id, sync)
}

func create(disk fsutil.Disk, dir string, id Identity, sync SyncFunc) (*Store, error) {
	if err := fsutil.MkdirAllOn(disk, dir, 0o700); err != nil {
		return nil, err
	}
	return newStore(disk, dir, Contents{meta: logMeta{Identity: id, Votes: map[string][]byte{}}}, sync)
}

// Open opens the files of an existing voter. It returns the same errors as [Read], or ErrRestored.
func Open(dir string, sync SyncFunc) (*Store, error) { return open(fsutil.OS{}, dir, sync) }

func open(disk fsutil.Disk, dir string, sync SyncFunc) (*Store, error) {
	contents, err := Read(dir)
	if err != nil {
		return nil, err
	}
	if contents.meta.IsRestored {
		return nil, ErrRestored
	}
	unfinished, _ := fs.Glob(os.DirFS(dir), "*"+tempSuffix)
	for _, name := range unfinished {
		_ = disk.Remove(filepath.Join(dir, name))
	}
	// The previous process may have crashed after a rename but before syncing the directory. Sync it now, so that the
	// rename cannot be undone.
	if err := disk.SyncDir(dir); err != nil {
		return nil, err
	}
	return newStore(disk, dir, *contents, sync)
}

// newStore returns a Store for contents. It first rewrites the log, because after a failed sync some records may exist
// only in the page cache.
func newStore(disk fsutil.Disk, dir string, contents Contents, sync SyncFunc) (*Store, error) {
	s := &Store{disk: disk, dir: dir, sync: sync, contents: contents}
	s.healthy, s.fail = context.WithCancelCause(context.Background())
	original, _ := os.Stat(filepath.Join(dir, logName))
	err := s.rewriteLog(contents.entries, contents.snapshot)
	if fsutil.IsFull(err) && contents.tail.isUsable {
		// Reuse the old log, unless rewriteLog has already replaced it and failed only to sync the directory.
		if current, _ := os.Stat(filepath.Join(dir, logName)); os.SameFile(original, current) {
			err = s.reopenLog(contents.tail)
		}
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// Close closes the log. Everything has already been synced.
func (s *Store) Close() {
	s.fail(fs.ErrClosed)
	s.writing.Lock()
	defer s.writing.Unlock()
	_ = s.file.Close()
}

// Healthy returns a context that is canceled with the cause of the Store's failure.
func (s *Store) Healthy() context.Context { return s.healthy }

type Stats struct {
	Identity
	Position      Position
	Records       int64 // total records ever synced to the log; decreases only if the disk is rolled back
	LogBytes      int64
	SnapshotBytes int64
	Uncompacted   int64 // the bytes of memory that the entries after the snapshot use
	NeedsSnapshot bool  // the snapshot was found damaged or missing, and must be rewritten

	// SyncTime is the recent average duration of a sync of the log. It is 0 before the first one.
	SyncTime time.Duration
}

// Stats never waits for the disk.
func (s *Store) Stats() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()
	meta := &s.contents.meta
	return Stats{
		Identity: meta.Identity, Position: s.contents.Position(), Records: meta.Records,
		LogBytes: s.logBytes, SnapshotBytes: s.contents.snapshot.Size, Uncompacted: s.uncompacted, NeedsSnapshot: s.snapshotIsFaulty,
		SyncTime: s.syncs.read(),
	}
}

// CheckFiles detects files that were deleted, replaced or truncated while the Store was open, and keeps the
// measurements in Stats current. Call it regularly.
func (s *Store) CheckFiles() {
	_ = s.write(func() error { // Healthy reports the error
		opened, err := s.file.Stat()
		if err != nil {
			return err
		}
		path := filepath.Join(s.dir, logName)
		if named, err := os.Stat(path); err != nil || !os.SameFile(opened, named) || named.Size() < s.file.end {
			return fmt.Errorf("%s was deleted or overwritten", path)
		}
		if size := s.contents.snapshot.Size; size > 0 {
			if info, err := os.Stat(filepath.Join(s.dir, snapshotName)); err != nil || info.Size() < size {
				s.noteFaultySnapshot()
			}
		}
		return s.probeIfIdle()
	})
}

// write runs fn with exclusive access to the files. An error or a stall makes the Store fail.
func (s *Store) write(fn func() error) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if s.healthy.Err() == nil {
		stall := time.AfterFunc(maxWriteTime, func() { s.fail(fmt.Errorf("a disk write took more than %v", maxWriteTime)) })
		defer stall.Stop()
		if err := fn(); err != nil {
			s.fail(err)
		}
	}
	return context.Cause(s.healthy)
}

// rewriteLog atomically replaces the log with one that has only the given entries.
func (s *Store) rewriteLog(kept entries, snapshot SnapshotInfo) error {
	temp, err := s.disk.CreateTemp(s.dir, logName+"*"+tempSuffix)
	if err != nil {
		return err
	}
	defer s.discard(temp)
	meta := s.contents.meta
	meta.BirthTime = birthTime(temp)
	file := &logFile{File: temp, pending: slices.Grow(logHeader(0), int(kept.cost())+2*growthStep)}
	for _, e := range kept {
		file.addEntry(e)
	}
	file.addMeta(meta)
	if err := file.flush(s.sync); err != nil {
		return err
	}
	if s.file != nil {
		_ = s.file.Close() // Windows cannot replace an open file
	}
	if err := s.rename(temp, logName); err != nil {
		return err
	}
	if file.File, err = s.disk.OpenFile(filepath.Join(s.dir, logName), os.O_WRONLY, 0); err != nil {
		return err
	}
	s.file = file
	s.mu.Lock()
	defer s.mu.Unlock()
	s.contents = Contents{meta: meta, entries: kept, snapshot: snapshot}
	s.logBytes, s.uncompacted, s.snapshotIsFaulty = file.allocated, kept.after(snapshot.Index).cost(), false
	return nil
}

// rename closes a synced temporary file, and durably gives it its final name.
func (s *Store) rename(temp fsutil.File, name string) error {
	if err := temp.Close(); err != nil {
		return err
	}
	if err := s.disk.Rename(temp.Name(), filepath.Join(s.dir, name)); err != nil {
		return err
	}
	return s.disk.SyncDir(s.dir)
}

// discard removes a temporary file, unless it has been renamed.
func (s *Store) discard(temp fsutil.File) {
	_ = temp.Close()
	_ = s.disk.Remove(temp.Name())
}
