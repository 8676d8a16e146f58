package wiring

import (
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/storage/memkv"
)

// Journal makes the commits of a replicated outbox durable. It serves one Outbox, for one term of leadership.
type Journal interface {
	// Load returns the committed contents, and the time since the last commit. idle is unaffected by clock skew between
	// servers.
	Load() (contents *memkv.Map, idle time.Duration)

	// Append commits changes, and returns the new contents once a majority of the servers has synced them. Calls must
	// not overlap.
	//
	// An error means that this node is no longer the leader, and that all later calls fail. Unless the error is
	// ErrNotAppended, the changes may still be committed.
	Append(changes memkv.WriteSet) (*memkv.Map, error)

	// Space returns the disk space, in bytes, that a majority of the servers has for new jobs and for results. Either
	// may be negative. growth is the space to reserve for the jobs already stored; the servers also use its latest
	// value to report a full disk. A call must not overlap Append.
	Space(growth int64) (forJobs, forResults int64)
}

// ErrNotAppended means that a Journal rejected the changes before any server stored them.
var ErrNotAppended = errors.New("this server is no longer the leader")
