package replica

import (
	"errors"
	"fmt"
	"io/fs"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Copy describes what can be recovered from the files of one server.
type Copy struct {
	Servers    []string  `json:"servers"`
	Generation time.Time `json:"generation"` // copies rank by generation, then term, then index
	Term       uint64    `json:"term"`
	Index      uint64    `json:"index"`
	LastWrite  time.Time `json:"last_write"`       // approximate: a server that was catching up may lack earlier changes
	Damage     string    `json:"damage,omitempty"` // why later entries are unreadable

	lineage  raftstore.Lineage
	position raftstore.Position
	state    state
}

// Recover examines the files of a stopped server. With confirm, it also makes the next [Server] in dir start a new
// generation from them. Leaving that step to the agent keeps the files owned by the agent's user, and lets a backup
// be restored on a different node.
//
// The error wraps filelock.ErrLocked if an agent is using dir.
func Recover(dir string, confirm bool) (*Copy, error) {
	d := newDirectory(dir)
	lock, err := d.lock()
	if errors.Is(err, syscall.EROFS) && !confirm {
		return readCopy(d.path(replicaDir))
	}
	if err != nil {
		return nil, err
	}
	defer lock.Release()
	c, err := readCopy(d.path(replicaDir))
	if err != nil || !confirm {
		return c, err
	}
	return c, fsutil.WriteFileForOwner(d.path(replicaDir, recoverFile), 0o600, nil)
}

// readCopy loads the snapshot and applies every readable entry, as raft.RecoverCluster does. Applying uncommitted
// entries is safe, because their callers were told that the outcome is unknown.
func readCopy(dir string) (*Copy, error) {
	info, snapshot, err := raftstore.OpenSnapshot(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s has no snapshot of the outbox", dir)
	}
	if err != nil {
		return nil, err
	}
	defer snapshot.Close()
	c := &Copy{Servers: nodesOf(info.Configuration.Servers), lineage: info.Lineage}
	if c.state, err = readState(snapshot, info.Saved); err != nil {
		return nil, err
	}

	contents, err := raftstore.Read(dir)
	if contents != nil && errors.Is(err, raftstore.ErrUntrusted) {
		c.Damage = err.Error()
	} else if err != nil {
		return nil, err
	}
	for _, e := range contents.AfterSnapshot() {
		switch e.Type {
		case raft.LogConfiguration:
			c.Servers = nodesOf(raft.DecodeConfiguration(e.Data).Servers)
		case raft.LogCommand:
			if _, err := c.state.apply(e); err != nil {
				return nil, fmt.Errorf("cannot apply log entry %d: %w", e.Index, err)
			}
		}
	}
	c.position = contents.Position()
	c.Term, c.Index = c.position.Term, c.position.Index
	c.Generation, c.LastWrite = time.Unix(0, c.lineage.Generation), c.state.changed
	return c, nil
}
