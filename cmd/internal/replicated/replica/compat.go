package replica

import (
	"time"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
)

// This file supports peers that run version 0.5. Their reports have no version, sync time, capacity or position.

// snapshotAge returns report.SnapshotAge, which a 0.5 server uses to decide whether to refuse its own recovery.
func snapshotAge(store *raftstore.Store) time.Duration {
	if snapshot := store.Snapshot(); snapshot.Index > 0 {
		return max(time.Since(snapshot.Saved), 1)
	}
	return 0
}

// hidesPosition reports whether the server has a copy that may be ahead of own, but runs a version that does not
// report its position.
func (r *report) hidesPosition(own raftstore.Position) bool {
	return r.Version == 0 && !r.IsEmpty && r.Lineage.ID == own.ID && r.Lineage.Generation >= own.Generation
}
