package replica

import (
	"fmt"
	"sync/atomic"
	"testing"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

const mib = 1 << 20

func usageOf(contents, snapshot, uncompacted, free int64) usage {
	return usage{SnapshotBytes: snapshot, Uncompacted: uncompacted, contents: contents, free: free}
}

func drawSize(t *rapid.T, label string) int64 {
	return rapid.Int64Range(0, 400).Draw(t, label) * mib / 4
}

// A disk that is filled to its capacity has space for the next snapshot, the longest trailing log and the reserve.
func TestCapacityLeavesExactlyTheSpaceForACompaction(t *testing.T) {
	property.Check(t, 300, func(t *rapid.T) {
		u := usageOf(drawSize(t, "contents"), drawSize(t, "snapshot"), 0, 150*mib+drawSize(t, "free"))
		full := u.capacity()
		free := u.free - (full - u.contents) // the new jobs are in the log
		want := full + max(4*mib-u.SnapshotBytes, 0) + 3*mib + full/8
		if free < want-3 || free > want+3 {
			t.Fatalf("with %d bytes of jobs, got %d free bytes, want %d", full, free, want)
		}
	})
	if got := usageOf(0, 0, 0, 0).capacity(); got != 1 {
		t.Errorf("on a full disk, got the capacity %d, want 1, because 0 means unknown", got)
	}
}

func TestDiskProblemReportsTheSpaceThatResolvesIt(t *testing.T) {
	property.Check(t, 300, func(t *rapid.T) {
		u, growth := usageOf(drawSize(t, "contents"), drawSize(t, "snapshot"), 0, drawSize(t, "free")-mib), drawSize(t, "growth")
		fits := func(free int64) bool {
			return usageOf(u.contents, u.SnapshotBytes, 0, free).capacity() >= u.contents+growth+mib
		}
		p := u.problem(growth)
		if got, want := p == (problem{}), fits(u.free); got != want {
			t.Fatalf("got the problem %q, but another MiB of jobs fits: %v", p.Text, want)
		}
		if p == (problem{}) {
			return
		}
		var has, needs int64
		_, err := fmt.Sscanf(p.Text, "its disk has too little space for more jobs: it has %d MiB free, and needs %d MiB", &has, &needs)
		if err != nil || has != max(u.free, 0)/mib || !fits(needs*mib) || fits((needs-1)*mib-1) {
			t.Fatalf("with %d free bytes, got %q, want the smallest sufficient number of MiB", u.free, p.Text)
		}
	})
}

// Each case is just past a threshold. One byte less in the changed value must not cause a compaction.
func TestCompactionThresholds(t *testing.T) {
	const logLimit, plenty = 16 * mib, 1000 * mib
	for name, c := range map[string]struct {
		usage     func(bytes int64) usage
		threshold int64
		mayShrink bool
	}{
		"a long log":                     {func(n int64) usage { return usageOf(100*mib, 90*mib, n, plenty) }, logLimit, true},
		"space for a snapshot":           {func(n int64) usage { return usageOf(100*mib, 90*mib, 20*mib, n) }, 100*mib + mib/2, false},
		"space for a small trailing log": {func(n int64) usage { return usageOf(3*mib, mib, 20*mib, n) }, 5*mib + mib/2, false},
		"space for a large trailing log": {func(n int64) usage { return usageOf(9*mib, mib, 20*mib, n) }, 12*mib + mib/2, false},
		"a small outbox shrinks":         {func(n int64) usage { return usageOf(100, n, 100, plenty) }, mib, true},
		"a large outbox shrinks by half": {func(n int64) usage { return usageOf(10*mib, n, mib, plenty) }, 19 * mib, true},
		"a small gain on a full disk":    {func(n int64) usage { return usageOf(8*mib, 8*mib, n, 9*mib) }, mib, false},
		"a large gain on a full disk":    {func(n int64) usage { return usageOf(64*mib, 64*mib, n, 65*mib) }, 4 * mib, false},
		"a gain above the headroom":      {func(n int64) usage { return usageOf(8*mib, 8*mib, n, 17*mib) }, 5 * mib, false},
	} {
		at, above := c.usage(c.threshold).shouldCompact(logLimit, c.mayShrink), c.usage(c.threshold+1).shouldCompact(logLimit, c.mayShrink)
		if at || !above {
			t.Errorf("%s: got %v at %d bytes and %v above, want false and true", name, at, c.threshold, above)
		}
	}
	if usageOf(0, 100*mib, 0, plenty).shouldCompact(logLimit, false) {
		t.Error("got a compaction that only shrinks the files, want none until that is allowed")
	}
}

func TestResultsMayUseAQuarterOfTheReserve(t *testing.T) {
	var changes memkv.WriteSet
	changes.Put([]byte("job"), make([]byte, 1000))
	j := &journal{latest: &state{contents: memkv.New()}, capacity: new(atomic.Int64), growth: new(atomic.Int64)}
	must(t, j.latest.contents.Apply(changes))
	j.capacity.Store(5000)
	size := j.latest.contents.Size()
	if forJobs, forResults := j.Space(300); forJobs != 4700-size || forResults != forJobs+reserve(size)/4 {
		t.Errorf("got %d and %d bytes, want %d and %d more", forJobs, forResults, 4700-size, reserve(size)/4)
	}
}
