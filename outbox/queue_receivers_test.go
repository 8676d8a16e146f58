package outbox

import (
	"testing"
	"testing/synctest"
	"time"
)

// The doctor treats a queue with a running job as healthy. A job that keeps deferring itself must not look healthy, so
// its retry counts as running only after deferTime.
func TestDeferredJobCountsAsRunningOnlyAfterDeferTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &pool{bound: make(map[uint64]*task), retries: map[uint64]*retry{2: {deferred: true}, 3: {}}}
		for seq := uint64(1); seq <= 3; seq++ {
			p.bound[seq] = &task{pool: p, seq: seq, since: time.Now()}
		}
		q := &queue{pool: p}
		if got := q.countRunningLocked(); got != 2 {
			t.Errorf("%d jobs count as running, want 2: the new one and the one that had failed", got)
		}
		time.Sleep(deferTime)
		if got := q.countRunningLocked(); got != 3 {
			t.Errorf("%d jobs count as running after deferTime, want 3", got)
		}
	})
}
