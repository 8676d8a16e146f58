package raftstore

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
)

const (
	logName      = "log"
	snapshotName = "snapshot"
)

// Identity identifies a voter and the Raft group that it belongs to.
type Identity struct {
	Lineage Lineage `json:"lineage"`
	Node    string  `json:"node"`
	Disk    string  `json:"disk"` // random, and new whenever the node starts without its previous files
}

// Lineage identifies a Raft group. A recovery creates a new group with the same ID and a higher generation.
type Lineage struct {
	ID         string   `json:"id,omitempty"`
	Generation int64    `json:"generation,omitempty"`
	Former     []string `json:"former,omitempty"` // the servers of earlier generations
}

func (l Lineage) Supersedes(other Lineage) bool {
	return l.ID == other.ID && l.Generation > other.Generation
}

// Contents is what a voter's files contain, apart from the body of the snapshot.
type Contents struct {
	meta     logMeta
	entries  entries
	snapshot SnapshotInfo // its Index is 0 if there is none
	tail     logTail      // set by Read
}

// Read verifies the files in dir without changing them. If only the log is damaged, it returns the usable contents
// along with the error. The error is fs.ErrNotExist if there are no files, ErrUntrusted if they are damaged,
// ErrNewerFormat, or a system error.
func Read(dir string) (*Contents, error) {
	c := new(Contents)
	info, body, err := OpenSnapshot(dir)
	if err == nil {
		c.snapshot = info
		err = body.Close()
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	file, err := os.Open(filepath.Join(dir, logName))
	if errors.Is(err, fs.ErrNotExist) && c.snapshot.Index > 0 {
		return c, damaged("the log is missing")
	}
	if err != nil {
		return nil, err
	}
	defer file.Close()
	err = c.readLog(file)
	if born := birthTime(file); born != 0 && c.meta.BirthTime != 0 && born != c.meta.BirthTime {
		c.meta.IsRestored = true
	}
	if len(c.entries) > 0 && c.entries[0].Index > c.snapshot.Index {
		c.entries = nil
		return c, damaged("the snapshot is missing, or older than the log")
	}
	c.tail.isUsable = c.snapshot.Index == 0 || c.entries.contains(&c.snapshot.SnapshotMeta)
	if c.snapshot.Index > 0 { // a crash may have interrupted the compaction
		c.entries = c.entries.compact(&c.snapshot.SnapshotMeta)
	}
	return c, err
}

// AfterSnapshot returns the entries that the snapshot does not include. The last ones may not have been committed.
func (c *Contents) AfterSnapshot() []*raft.Log { return c.entries.after(c.snapshot.Index) }
