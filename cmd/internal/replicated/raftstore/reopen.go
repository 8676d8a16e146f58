package raftstore

import (
	"io"
	"os"
	"path/filepath"
)

// logTail locates the end of a log that has been read.
type logTail struct {
	synced   int64 // the offset in the header
	end      int64 // end of the last valid record
	sum      checksum
	isUsable bool // false if a snapshot has made the log obsolete, so that new entries cannot follow its last one
}

// reopenLog appends to the existing log, for a disk that has no space for a copy. It rewrites the records after the
// synced offset, because they may be only in the page cache. Writing the same bytes cannot damage them.
func (s *Store) reopenLog(tail logTail) error {
	file, err := s.disk.OpenFile(filepath.Join(s.dir, logName), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	s.file = &logFile{File: file, sum: tail.sum, end: tail.end, allocated: tail.end}
	s.logBytes, s.uncompacted = tail.end, tail.end // a compaction may have been interrupted
	_, err = io.Copy(io.NewOffsetWriter(file, tail.synced), io.NewSectionReader(file, tail.synced, tail.end-tail.synced))
	if err == nil {
		err = file.Truncate(tail.end) // the remains of an interrupted write must not become valid later
	}
	if err == nil {
		err = s.file.flush(s.sync)
	}
	if err != nil {
		_ = file.Close()
	}
	return err
}
