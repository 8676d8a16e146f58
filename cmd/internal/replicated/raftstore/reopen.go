package raftstore

import (
	"io"
	"os"
	"path/filepath"
)

// logTail locates the end of a log that has been read.
type logTail struct {
	synced   int64 // the synced offset that the log's header records
	end      int64 // end of the last valid record
	sum      checksum
	isUsable bool // entries can be appended; false if a snapshot has made the log obsolete
}

// reopenLog opens the existing log for appending. It is the fallback for a disk that has no space to rewrite the log.
// Records after the synced offset may be only in the page cache, so it writes them again in place. That cannot damage
// them, because the bytes are the same.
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
