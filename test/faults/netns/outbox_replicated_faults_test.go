//go:build integration && linux

package netns

import (
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

type serverRole string

const (
	leaderRole   serverRole = "leader"
	followerRole serverRole = "follower"
	longFormOnly serverRole = ""
)

// serverFault is a failure of a replicated outbox. When inject returns, all agents run and can reach each other again.
type serverFault struct {
	name      string
	shortForm serverRole // the victim in the test's short form
	inject    func(c *replicatedCluster, victim *jobMachine)
}

var serverFaults = []serverFault{
	{"graceful restart", longFormOnly, restartGracefully},
	{"kill with a worker", leaderRole, killWithWorker},
	{"kill all servers", leaderRole, killAllServers},
	{"miss a compaction", followerRole, missCompaction},
	{"freeze", leaderRole, freezeServer},
	{"partition from all nodes", longFormOnly, unplugServer},
	{"partition from both servers", leaderRole, partitionFromServers},
	{"partition from one server", followerRole, partitionFromOneServer},
	{"partition from the producers", longFormOnly, partitionFromProducers},
	{"full disk", leaderRole, fillServerDisk},
	{"one nearly full disk", longFormOnly, nearlyFillServerDisk},
	{"all disks nearly full", leaderRole, nearlyFillAllDisks},
	{"one slow disk", leaderRole, slowServerDisk},
	{"all disks slow", longFormOnly, slowAllDisks},
	{"wipe", leaderRole, killAnd((*jobMachine).wipe)},
	{"corrupt the log", followerRole, killAnd(corrupt("log"))},
	{"corrupt the snapshot", longFormOnly, killAnd(corrupt("snapshot"))},
	{"truncate the log", followerRole, killAnd(truncate("log"))},
	{"truncate the snapshot", longFormOnly, killAnd(truncate("snapshot"))},
	{"wipe one of two copies", longFormOnly, loseOneOfTwoCopies((*jobMachine).wipe)},
	{"corrupt one of two copies", longFormOnly, loseOneOfTwoCopies(corrupt("log"))},
	{"truncate one of two copies", longFormOnly, loseOneOfTwoCopies(truncate("log"))},
	// Both offsets exceed the TTL, and the first one the lifetime of keys. They need a second build of the program.
	{"clock ahead", longFormOnly, leadWithClock(3 * time.Hour)},
	{"clock behind", longFormOnly, leadWithClock(-55 * time.Minute)}, // certificates are backdated by an hour
	{"reboot with the clock ahead", longFormOnly, rebootWithClockAhead},
}

func restartGracefully(_ *replicatedCluster, victim *jobMachine) {
	victim.agent.Interrupt()
	victim.agent.End(0)
	victim.start()
}

// killWithWorker always spares the first worker, so that the checker tolerates no repeat of that worker's jobs.
func killWithWorker(c *replicatedCluster, victim *jobMachine) {
	worker := c.workers[1]
	victim.agent.Kill()
	worker.agent.Kill()
	c.awaitProgress()
	worker.start()
	c.load.recordCrash(worker.name)
	victim.start()
}

// killAllServers restarts the victim only after the other two have resumed service.
func killAllServers(c *replicatedCluster, victim *jobMachine) {
	for _, server := range c.servers {
		server.agent.Signal(syscall.SIGKILL)
	}
	for _, server := range c.servers {
		server.agent.Wait()
	}
	a, b := c.peersOf(victim)
	a.start()
	b.start()
	c.awaitProgress()
	victim.start()
}

// growLogs stores and cancels large jobs, which adds more than size bytes to the servers' logs.
func (c *replicatedCluster) growLogs(size int) {
	web, body := c.webs[0], make([]byte, 512<<10)
	for range size/len(body) + 1 {
		id, err := web.client.Put(c.t.Context(), "@nobody", "job", body)
		web.must(err)
		_, err = web.client.CancelJob(c.t.Context(), id)
		web.must(err)
	}
}

// missCompaction keeps the victim down until the others have compacted their logs, so that it needs a snapshot.
func missCompaction(c *replicatedCluster, victim *jobMachine) {
	victim.agent.Kill()
	c.growLogs(4 << 20) // a compaction keeps this much
	a, b := c.peersOf(victim)
	snapshotSize := func(m *jobMachine) int64 { return m.info().Replication.SnapshotBytes }
	oldA, oldB := snapshotSize(a), snapshotSize(b)
	testwait.For(c.t, "both servers have a new snapshot", harness.Paced(func() bool {
		c.growLogs(2 << 20)
		return snapshotSize(a) != oldA && snapshotSize(b) != oldB
	}))
	victim.start()
}

// freezeServer makes the victim resume with pending reads of jobs that were stored while it was frozen.
func freezeServer(c *replicatedCluster, victim *jobMachine) {
	victim.agent.Signal(syscall.SIGSTOP)
	c.outlastElection()
	c.awaitProgress()
	var readers sync.WaitGroup
	defer readers.Wait()
	for _, j := range c.load.latest(32) {
		readers.Go(func() { c.load.read(jobCaller{victim, longTimeout, true}, j) })
	}
	c.awaitProgress()
	victim.agent.Signal(syscall.SIGCONT)
}

func unplugServer(c *replicatedCluster, victim *jobMachine) {
	victim.Host.Unplug(true)
	c.outlastElection()
	c.awaitProgress()
	victim.Host.Unplug(false)
}

// partition drops the packets between m and each of the others until heal is called.
func partition(m *jobMachine, others ...*jobMachine) (heal func()) {
	setDrop := func(drop bool) {
		for _, other := range others {
			m.Host.Drop(other.Host, drop)
			other.Host.Drop(m.Host, drop)
		}
	}
	setDrop(true)
	return func() { setDrop(false) }
}

// outlastElection keeps a fault in place for long enough that a server can start an election.
func (c *replicatedCluster) outlastElection() {
	time.Sleep(2500 * time.Millisecond)
}

// partitionFromServers leaves the victim reachable for producers and workers.
func partitionFromServers(c *replicatedCluster, victim *jobMachine) {
	a, b := c.peersOf(victim)
	heal := partition(victim, a, b)
	c.outlastElection()
	c.awaitProgress()
	heal()
}

// partitionFromOneServer separates the leader from one follower. The third server reaches both.
func partitionFromOneServer(c *replicatedCluster, victim *jobMachine) {
	other, _ := c.peersOf(victim)
	if leader := c.awaitRedundancy(); leader != victim {
		other = leader
	}
	heal := partition(victim, other)
	c.outlastElection()
	c.awaitProgress()
	heal()
}

func partitionFromProducers(c *replicatedCluster, victim *jobMachine) {
	heal := partition(victim, c.webs...)
	c.awaitProgress()
	heal()
}

func fillServerDisk(c *replicatedCluster, victim *jobMachine) {
	free := victim.fillDisk()
	c.growLogs(1 << 20) // uses up the preallocated space
	victim.agent.Until("its replica stops", harness.Paced(func() bool {
		return slices.ContainsFunc(victim.info().Replication.Servers, func(s replication.Server) bool {
			return s.Name == victim.name && s.State == replication.Stopped
		})
	}))
	c.awaitProgress()
	free()
}

// killAnd restarts the victim immediately, so that it returns with its damaged files in time for the election.
func killAnd(damage func(*jobMachine)) func(*replicatedCluster, *jobMachine) {
	return func(_ *replicatedCluster, victim *jobMachine) {
		victim.agent.Kill()
		damage(victim)
		victim.start()
	}
}

// loseOneOfTwoCopies damages the victim while the only other server with the latest jobs is down. If the victim
// still voted, it would form a majority with the outdated server, and those jobs would be lost.
func loseOneOfTwoCopies(damage func(*jobMachine)) func(*replicatedCluster, *jobMachine) {
	return func(c *replicatedCluster, victim *jobMachine) {
		outdated, intact := c.peersOf(victim)
		outdated.agent.Kill()
		c.awaitProgress()
		intact.agent.Kill()
		victim.agent.Kill()
		damage(victim)
		victim.start()
		outdated.start()
		c.outlastElection()
		c.outlastElection()
		intact.start()
	}
}

// leadWithClock fails over to the victim while its wall clock is wrong, and then to a server with a correct clock.
func leadWithClock(offset time.Duration) func(*replicatedCluster, *jobMachine) {
	return func(c *replicatedCluster, victim *jobMachine) {
		victim.skewClock(offset)
		restartGracefully(c, victim)
		c.awaitRedundancy()

		// An outdated server cannot win the election.
		outdated, other := c.peersOf(victim)
		outdated.agent.Kill()
		c.awaitProgress()
		other.agent.Kill()
		outdated.start()
		c.awaitProgress()
		other.start()
		c.awaitRedundancy()

		victim.agent.Kill()
		c.awaitProgress()
		victim.skewClock(0)
		victim.start()
	}
}

// rebootWithClockAhead makes the victim the leader before it has stored any entry with its new clock.
func rebootWithClockAhead(c *replicatedCluster, victim *jobMachine) {
	outdated, other := c.peersOf(victim)
	outdated.Host.Unplug(true)
	c.awaitProgress()
	other.agent.Kill()
	victim.agent.Kill()
	victim.skewClock(3 * time.Hour)
	victim.start()
	outdated.Host.Unplug(false)
	c.awaitProgress()
	other.start()
	c.awaitRedundancy()
	victim.skewClock(0)
	restartGracefully(c, victim)
}
