package outbox

import "testing"

// checkUnqueuedCounts verifies that the counts per receiver add up to the totals. fakeNode.open calls it during
// cleanup, so it also covers damaged files and full disks.
func checkUnqueuedCounts(t testing.TB, o *Outbox) {
	o.mu.Lock()
	defer o.mu.Unlock()
	var delayed, dead uint64
	for _, n := range o.unqueued {
		delayed += uint64(max(n.delayed, 0))
		dead += uint64(max(n.dead, 0))
	}
	if delayed != o.delayed || dead != o.dead {
		t.Errorf("the outbox has %d delayed jobs and %d dead letters, but its receivers have %+v", o.delayed, o.dead, o.unqueued)
	}
	for kind, total := range map[shareKind]int64{keyShare: o.keysSize, deadShare: o.deadSize, unreadShare: o.unreadSize, evictableShare: o.resultsSize - o.unreadSize} {
		for _, s := range o.shares[kind] {
			total -= s
		}
		if total != 0 {
			t.Errorf("the shares of kind %d differ from their total by %d bytes", kind, total)
		}
	}
}
