package wiring

import (
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/storage/memkv"
)

// Journal makes the commits of a replicated outbox durable. It serves one Outbox, for one term of leadership.
type Journal interface {
	// Load returns the committed contents, and the time since the last commit, which does not depend on clock skew.
	Load() (contents *memkv.Map, idle time.Duration)

	// Append returns the new contents once a majority of the servers has synced the changes. Calls must not overlap.
	//
	// An error means that this node is no longer the leader, and that all later calls fail. Unless the error is
	// ErrNotAppended, the changes may still be committed.
	Append(changes memkv.WriteSet) (*memkv.Map, error)

	// Space returns how many bytes of new jobs, and of results, a majority of the servers has disk space for. Either
	// may be negative. growth is reserved for the jobs already stored, and the servers use its latest value to report
	// a lack of space. A call must not overlap Append.
	Space(growth int64) (forJobs, forResults int64)
}

// ErrNotAppended means that a Journal rejected the changes before any server stored them.
var ErrNotAppended = errors.New("this server is no longer the leader")
