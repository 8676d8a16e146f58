package raftstore

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
)

// SnapshotInfo is the header of a snapshot.
type SnapshotInfo struct {
	raft.SnapshotMeta
	Lineage Lineage   // duplicated from the log, so that a recovery works without it
	Saved   time.Time // by this server's clock
}

// The first chunk of a snapshot is snapshotMagic and a version byte. The version is in the body, because Raft does not
// send the header to followers. Snapshots that Parley 0.5 wrote lack this chunk.
const (
	snapshotMagic   = "\x02\x11snapshot format "
	snapshotVersion = 1
)

// WriteChunks writes the body of a snapshot. No chunk may be empty.
func WriteChunks(to io.Writer, chunks iter.Seq[[]byte]) error {
	var sum checksum
	record := sum.appendRecord(nil, []byte(snapshotMagic), []byte{snapshotVersion})
	if _, err := to.Write(record); err != nil {
		return err
	}
	for chunk := range chunks {
		record = sum.appendRecord(record[:0], chunk, nil)
		if _, err := to.Write(record); err != nil {
			return err
		}
	}
	_, err := to.Write(sum.appendRecord(nil, nil, nil))
	return err
}

// ReadChunks verifies the body of a snapshot, and passes each chunk to use, which must not retain it.
func ReadChunks(from io.Reader, use func(chunk []byte) error) error {
	return newRecordReader(snapshotName, from).chunks(use)
}

func (r *recordReader) chunks(use func([]byte) error) error {
	chunk, err := r.next()
	if version, ok := bytes.CutPrefix(chunk, []byte(snapshotMagic)); ok {
		if !bytes.Equal(version, []byte{snapshotVersion}) {
			return ErrNewerFormat
		}
		chunk, err = r.next()
	}
	for ; err == nil && len(chunk) > 0; chunk, err = r.next() {
		if err := use(chunk); err != nil {
			return err
		}
	}
	return err
}

// HasSnapshot reports whether dir may contain a snapshot. Without one, the log is of no use.
func HasSnapshot(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, snapshotName))
	return !errors.Is(err, os.ErrNotExist)
}

// OpenSnapshot verifies the whole snapshot in dir, and returns its header and body.
func OpenSnapshot(dir string) (SnapshotInfo, io.ReadCloser, error) {
	file, err := os.Open(filepath.Join(dir, snapshotName))
	if err != nil {
		return SnapshotInfo{}, nil, err
	}
	info, body, err := verifySnapshot(file)
	if err != nil {
		_ = file.Close()
		return SnapshotInfo{}, nil, err
	}
	return info, readCloser{body, file}, nil
}

type readCloser struct {
	io.Reader
	io.Closer
}

func verifySnapshot(file io.ReaderAt) (info SnapshotInfo, body io.Reader, err error) {
	r := newRecordReader(snapshotName, io.NewSectionReader(file, 0, 1<<62))
	header, err := r.header()
	if err != nil {
		return info, nil, err
	}
	if json.Unmarshal(header, &info) != nil {
		return info, nil, damaged("the snapshot has no header")
	}
	start := r.offset
	err = r.chunks(func([]byte) error { return nil })
	info.Size = r.offset - start
	return info, io.NewSectionReader(file, start, info.Size), err
}

// Snapshot returns the header of the current snapshot. Its Index is 0 if there is none.
func (s *Store) Snapshot() SnapshotInfo {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.contents.snapshot
}

func (s *Store) List() ([]*raft.SnapshotMeta, error) {
	if info := s.Snapshot(); info.Index > 0 {
		return []*raft.SnapshotMeta{&info.SnapshotMeta}, nil
	}
	return nil, nil
}

// Open always opens the latest snapshot, and never returns a damaged one.
func (s *Store) Open(string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	info, body, err := OpenSnapshot(s.dir)
	if err != nil {
		s.noteFaultySnapshot()
	}
	return &info.SnapshotMeta, body, err
}

func (s *Store) noteFaultySnapshot() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.snapshotIsFaulty = true
}
