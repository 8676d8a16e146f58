package replica

import (
	"time"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
)

// This file has what servers of version 0.5 need. Their reports have no version, sync time, capacity or position.

// snapshotAge returns report.SnapshotAge, by which such a server decides whether to refuse its own recovery.
func snapshotAge(store *raftstore.Store) time.Duration {
	if snapshot := store.Snapshot(); snapshot.Index > 0 {
		return max(time.Since(snapshot.Saved), 1)
	}
	return 0
}

// hidesPosition reports whether the server has a copy that may be after own, but is too old to report its position.
func (r *report) hidesPosition(own raftstore.Position) bool {
	return r.Version == 0 && !r.IsEmpty && r.Lineage.ID == own.ID && r.Lineage.Generation >= own.Generation
}
