//go:build integration && linux

package netns

import (
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// slowSync is three times the documented limit, but too short for a server to treat its disk as failed.
const slowSync = 1500 * time.Millisecond

// slowServerDisk waits for stores that are faster than one sync of the victim, and so cannot have depended on it.
func slowServerDisk(c *replicatedCluster, victim *jobMachine) {
	restore := victim.slowDisk(slowSync)
	c.load.awaitCompletions(c.webs[0], 20, slowSync)
	c.awaitProgress()
	restore()
}

// slowAllDisks leaves no faster server to take over leadership.
func slowAllDisks(c *replicatedCluster, _ *jobMachine) {
	for _, server := range c.servers {
		defer server.slowDisk(slowSync / 3)()
	}
	c.awaitProgress()
}

// nearlyFillServerDisk expects no refusal, because the other two servers have space.
func nearlyFillServerDisk(c *replicatedCluster, victim *jobMachine) {
	restore := victim.limitDisk(6 << 20)
	c.growLogs(4 << 20)
	c.awaitProgress()
	c.growLogs(16 << 20) // a compaction is due
	c.awaitProgress()
	restore()
}

// nearlyFillAllDisks builds a backlog until the outbox refuses more. The backlog must then drain, and the outbox must accept
// jobs again, without any further disk space.
func nearlyFillAllDisks(c *replicatedCluster, _ *jobMachine) {
	const spare = 24 << 20 // more than a log grows between compactions, but less than that log and its snapshot need
	c.load.isSpaceShort.Store(true)
	defer c.load.isSpaceShort.Store(false)
	for _, server := range c.servers {
		files := server.info().Replication
		defer server.limitDisk(spare + files.SnapshotBytes + files.LogBytes)()
	}

	group := fmt.Sprint("@backlog-", c.load.now().Milliseconds())
	backlog := c.load.storeUntilRefused(jobCaller{c.webs[0], longTimeout, true}, group)
	c.t.Logf("the outbox accepted a backlog of %d jobs", len(backlog))
	if len(backlog) < spare/bulkJobSize/8 {
		c.t.Error("the backlog is less than an eighth of the free space")
	}
	c.load.work(c.workers[0], group, 0)
	testwait.For(c.t, "the backlog has drained", func() bool {
		backlog = slices.DeleteFunc(backlog, func(j *jobHistory) bool { return c.load.isDone(c.webs[0], j) })
		return len(backlog) == 0
	})
	c.awaitProgress()
}
