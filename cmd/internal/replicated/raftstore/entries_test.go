package raftstore

import (
	"testing"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

func TestCompactionKeepsTheLongestTrailingLogWithinItsLimits(t *testing.T) {
	const unit, overhead = 64 << 10, 128 // costs are multiples of unit, so that they often equal a limit
	data := make([]byte, 32*unit)
	property.Check(t, 500, func(t *rapid.T) {
		var log entries
		for i, units := range rapid.SliceOfN(rapid.SampledFrom([]int{1, 32, 16, 2}), 1, 12).Draw(t, "costs") {
			log = append(log, &raft.Log{Index: uint64(5 + i), Term: 1, Data: data[:units*unit-overhead]})
		}
		last := rapid.IntRange(0, len(log)-1).Draw(t, "the snapshot's last entry")
		size := unit * rapid.SampledFrom([]int64{0, 1000, 3, 33, 64}).Draw(t, "the snapshot's size")

		want := last
		for first := last - 1; first >= 0; first-- {
			if log[first:last+1].cost() <= max(size, 128<<10) && log[first+2:last+1].cost() < MaxTrailingBytes {
				want = first
			}
		}
		got := log.compact(&raft.SnapshotMeta{Index: log[last].Index, Term: 1, Size: size})
		if got[0] != log[want] || got.lastIndex() != log.lastIndex() {
			t.Fatalf("got the entries %d to %d, want %d to %d", got[0].Index, got.lastIndex(), log[want].Index, log.lastIndex())
		}
	})
}
