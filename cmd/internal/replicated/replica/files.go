package replica

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/internal/await"
)

// This file decides when the log is compacted, and how large the outbox may grow on the available disks.

const (
	// minLogLimit is the size at which the log of a small outbox is compacted. For a large outbox, the limit is a quarter
	// of the snapshot, so that the cost of snapshots stays proportional to the traffic.
	minLogLimit = 16 << 20

	// A compaction that only reclaims disk space must free at least minGain bytes. Unless space is short, such
	// compactions are at least shrinkInterval apart.
	minGain        = 1 << 20
	shrinkInterval = 10 * time.Second

	// unlimited stands in for the free space of a disk that does not report it.
	unlimited = math.MaxInt64 >> 8
)

// usage is the disk usage of a voter, in bytes.
type usage struct {
	raftstore.Stats
	contents int64 // the size of the next snapshot
	free     int64
}

// usage returns the voter's disk usage without waiting for the disk.
func (v *voter) usage() usage {
	stats := v.store.Stats()
	return usage{stats, v.machine.size.Load(), v.budget.Load() - stats.LogBytes - stats.SnapshotBytes}
}

// measureBudget updates v.budget, the disk space available for the log and the snapshot. It must not run while this
// voter writes a snapshot, because the temporary file would count as lost space.
func (v *voter) measureBudget() {
	stats := v.store.Stats()
	free, isKnown := v.cfg.freeSpace(v.cfg.Dir)
	if !isKnown {
		free = unlimited
	}
	v.budget.Store(free + stats.LogBytes + stats.SnapshotBytes)
}

// reserve returns the disk space that new jobs must leave free, so that the log can record the completion of stored
// jobs.
func reserve(contents int64) int64 { return 3<<20 + contents/8 }

// compactionNeeds returns the free space that a compaction needs: for the new snapshot, and then for the new log once
// the old snapshot is gone.
func (u usage) compactionNeeds() int64 {
	return u.contents + max(min(u.contents, raftstore.MaxTrailingBytes)-u.SnapshotBytes, 0)
}

// headroom returns the free space that remains after setting aside the next compaction and the reserve. It assumes the
// longest possible trailing log, because a burst of jobs can create one before the next report.
func (u usage) headroom() int64 {
	return u.free - u.contents - max(raftstore.MaxTrailingBytes-u.SnapshotBytes, 0) - reserve(u.contents)
}

// capacity returns the size to which the contents can grow. Each added byte needs 17/8 bytes of disk: one in the log,
// one in the next snapshot, and an eighth in the reserve. Storing jobs therefore leaves the result unchanged, and an
// older report stays accurate.
func (u usage) capacity() int64 { return max(u.contents+u.headroom()*8/17, 1) }

// shouldCompact reports whether a compaction fits on the disk, and is worth its cost.
func (u usage) shouldCompact(logLimit int64, mayShrink bool) bool {
	gain := u.SnapshotBytes + u.Uncompacted - u.contents
	isShort := gain > max(minGain, u.contents/16, u.headroom())
	isOversized := mayShrink && gain > max(minGain, u.contents)
	return u.free > u.compactionNeeds()+minGain/2 && (u.Uncompacted > logLimit || isShort || isOversized)
}

func (v *voter) maintainFiles() {
	compacted := time.Now()
	for await.Sleep(v.running, pollInterval) {
		v.store.CheckFiles()
		v.measureBudget()
		u, keepsLog := v.usage(), v.keepsLog.Load()
		limit := cmp.Or(v.cfg.logLimit, max(minLogLimit, u.SnapshotBytes/4))
		if keepsLog {
			limit *= 4
		}
		if u.NeedsSnapshot {
			v.cfg.Logger.Error("the outbox's snapshot is damaged or missing; writing a new one", "dir", v.cfg.Dir)
		}
		mayShrink := !keepsLog && time.Since(compacted) > shrinkInterval
		isDue := u.shouldCompact(limit, mayShrink) && v.raft.AppliedIndex() > v.store.Snapshot().Index
		if !isDue && !u.NeedsSnapshot {
			continue
		}
		if err := v.raft.Snapshot().Error(); err != nil {
			await.Sleep(v.running, time.Second) // Raft has logged the reason, and a disk error stops the voter
		}
		compacted = time.Now()
	}
}

// capacity returns the size of the contents that a majority of the voters can store. The others fall behind once their
// disks are full.
func (v *view) capacity() int64 {
	voters := votersOf(v.self.Members)
	var capacities []int64
	for _, id := range voters {
		if r := v.reports[nodeOf(id)]; r != nil && r.Voter == id && r.Members != nil {
			capacities = append(capacities, cmp.Or(r.Capacity, unlimited))
		}
	}
	if len(capacities) == 0 {
		return unlimited
	}
	slices.Sort(capacities)
	return capacities[max(len(capacities)-(len(voters)/2+1), 0)]
}

// Space implements wiring.Journal. Results may use a part of the reserve.
func (j *journal) Space(growth int64) (forJobs, forResults int64) {
	j.growth.Store(growth)
	size := j.latest.contents.Size()
	forJobs = j.capacity.Load() - size - growth
	return forJobs, forJobs + reserve(size)/4
}

// problem reports whether the disk is about to be too full for new jobs. growth is the space set aside for the jobs
// that are already stored.
func (u usage) problem(growth int64) problem {
	// There must be space for the growth and one MiB of new jobs. Each byte needs 17/8 on disk; see capacity.
	margin := (growth + 1<<20) * 17 / 8
	if u.headroom() >= margin {
		return problem{}
	}
	return problem{
		Text: fmt.Sprintf("its disk has too little space for more jobs: it has %d MiB free, and needs %d MiB so that it can still compact its log",
			max(u.free, 0)>>20, (u.free-u.headroom()+margin)>>20+1),
		Remedy: "free some disk space or enlarge the volume, or let the workers finish the stored jobs; if results use the space, shorten --keep-results",
	}
}
