package main

import (
	"encoding/binary"
	"errors"
	"io"

	"github.com/hashicorp/raft"
)

// claims is the state that raft replicates. It implements raft.FSM, and a copy of it serves as the raft.FSMSnapshot.
type claims struct {
	latest int64 // the highest run that was claimed
}

func encodeRun(run int64) []byte { return binary.BigEndian.AppendUint64(nil, uint64(run)) }

// Apply returns whether a claim wins. It must not do the job: every voter applies each entry, and again after a restart.
func (c *claims) Apply(entry *raft.Log) any {
	run := int64(binary.BigEndian.Uint64(entry.Data))
	if run <= c.latest {
		return false
	}
	c.latest = run
	return true
}

func (c *claims) Snapshot() (raft.FSMSnapshot, error) { return &claims{latest: c.latest}, nil }

func (c *claims) Restore(snapshot io.ReadCloser) error {
	return binary.Read(snapshot, binary.BigEndian, &c.latest)
}

func (c *claims) Persist(sink raft.SnapshotSink) error {
	if _, err := sink.Write(encodeRun(c.latest)); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (*claims) Release() {}
