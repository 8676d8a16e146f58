//go:build integration && linux

package netns

import (
	"flag"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// replicatedCluster is a secured cluster with three outbox servers, under load.
type replicatedCluster struct {
	t                      *testing.T
	random                 *rand.Rand
	servers, webs, workers []*jobMachine
	load                   *jobLoad
	progress               []*atomic.Int64 // of the producers with a long timeout
}

func startReplicatedCluster(t *testing.T) *replicatedCluster {
	machines := newJobMachines(t, "s1,s2,s3", "web1", "web2", "worker1", "worker2", "s1", "s2", "s3")
	c := &replicatedCluster{t: t, random: testwait.Rand(t.Name()), webs: machines[:2], workers: machines[2:4], servers: machines[4:]}
	for _, server := range c.servers {
		server.mountDisk()
	}
	for _, m := range machines {
		m.Env = append(m.Env, "PARLEY_PROFILE=lan") // a failover must not depend on quick failure detection
		m.start()
	}
	admin := machines[0]
	admin.agent.WaitStatus("alive", "web2", "worker1", "worker2", "s1", "s2", "s3")
	const policy = "node:s* outbox,request job\nnode:web* outbox,request job\nnode:* enter,offer *\n"
	admin.must(os.WriteFile(filepath.Join(admin.Dir, "policy.txt"), []byte(policy), 0o600))
	admin.agent.Parley("ca", "adopt", "--issuer", "web1,web2").End(0)
	admin.agent.Parley("ca", "policy", "policy.txt").End(0)
	return c
}

func (c *replicatedCluster) startLoad() {
	c.load = newJobLoad(c.t, 40*time.Millisecond)
	for _, worker := range c.workers {
		c.load.work(worker, "@workers", 50*time.Millisecond) // every fault finds running jobs
	}
	for _, web := range c.webs {
		patient := jobCaller{web, longTimeout, true}
		c.progress = append(c.progress, c.load.produce(patient), c.load.produce(patient))
		c.load.watch(patient)
		c.load.produce(jobCaller{web, shortTimeout, false})
	}
	for _, server := range c.servers {
		c.load.produce(jobCaller{server, shortTimeout, false})
		c.load.watch(jobCaller{server, shortTimeout, false})
	}
}

// awaitProgress waits until the outbox serves every producer that has a long timeout, and new jobs complete.
func (c *replicatedCluster) awaitProgress() {
	c.t.Helper()
	awaitMore(c.t, 6, c.progress...)
	c.load.awaitCompletions(c.webs[0], 4, longTimeout)
}

// awaitRedundancy waits until all servers report the same leader and three current voters, and returns the leader.
func (c *replicatedCluster) awaitRedundancy() (leader *jobMachine) {
	c.t.Helper()
	var views []replication.Status
	defer func() {
		if leader == nil {
			c.t.Logf("the servers report %+v", views)
		}
	}()
	testwait.For(c.t, "full redundancy", harness.Paced(func() bool {
		views = nil
		for _, server := range c.servers {
			view := server.info().Replication
			views = append(views, view)
			if view.FailureTolerance != 1 || view.Leader == "" || view.Leader != views[0].Leader {
				return false
			}
		}
		return true
	}))
	return c.servers[slices.IndexFunc(c.servers, func(m *jobMachine) bool { return m.name == views[0].Leader })]
}

// peersOf returns the other two servers in random order.
func (c *replicatedCluster) peersOf(server *jobMachine) (a, b *jobMachine) {
	i, step := slices.Index(c.servers, server), 1+c.random.IntN(2)
	return c.servers[(i+step)%3], c.servers[(i+2*step)%3]
}

type scheduledFault struct {
	serverFault
	role serverRole
}

// schedule returns one round of faults in random order. The long form applies every fault to both roles.
func (c *replicatedCluster) schedule() (round []scheduledFault) {
	for _, fault := range serverFaults {
		for _, role := range []serverRole{leaderRole, followerRole} {
			if testwait.Long() || role == fault.shortForm {
				round = append(round, scheduledFault{fault, role})
			}
		}
	}
	c.random.Shuffle(len(round), func(i, j int) { round[i], round[j] = round[j], round[i] })
	return slices.DeleteFunc(round, func(f scheduledFault) bool { return !strings.Contains(f.name, *onlyFaults) })
}

var onlyFaults = flag.String("faults", "", "limit TestReplicatedOutboxUnderFaults to the faults whose name contains this `text`")

// While a healthy majority and a worker exist, jobs must keep completing. After each fault, the servers must regain full
// redundancy without a command. jobHistory.violation has the guarantees for jobs. PARLEY_TEST_COUNT sets the number of rounds.
func TestReplicatedOutboxUnderFaults(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	c := startReplicatedCluster(t)
	if slices.ContainsFunc(c.schedule(), func(f scheduledFault) bool { return strings.Contains(f.name, "clock") }) {
		buildWithClockOffset(t) // this can take minutes, in which the load would fill the disks
	}
	c.startLoad()
	defer c.load.stop()
	for range testwait.Count(1) {
		for _, fault := range c.schedule() {
			c.awaitProgress()
			victim := c.awaitRedundancy()
			if fault.role == followerRole {
				victim, _ = c.peersOf(victim)
			}
			t.Logf("%.1fs: %s (%s %s)", c.load.now().Seconds(), fault.name, fault.role, victim.name)
			fault.inject(c, victim)
			t.Logf("%.1fs: the fault is over", c.load.now().Seconds())
		}
	}
	c.awaitProgress()
	c.awaitRedundancy()

	_, err := c.workers[0].client.Put(t.Context(), "@workers", "job", nil)
	wantCode(t, err, "refused") // the policy is still in effect
	c.load.finish(c.workers[0], c.webs[1])
}
