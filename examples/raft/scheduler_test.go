package main

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

var voters = []string{"a", "b", "c"}

// cluster runs the voters in simulated time. It fails the test if a run is done twice.
type cluster struct {
	*parleytest.Cluster
	t     *testing.T
	dir   string
	ended map[string]chan error // by name: the result of the latest instance

	mu      sync.Mutex
	runs    map[int64]string // the node that performed each run
	runners []string         // the same nodes, in order
	lastRun time.Time
}

func simulate(t *testing.T, test func(*cluster)) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir() // created first, so that it is removed after the nodes stop
		c := &cluster{Cluster: parleytest.NewSecured(t), t: t, dir: dir, ended: make(map[string]chan error), runs: make(map[int64]string)}
		for _, name := range voters {
			c.start(name)
		}
		test(c)
		for _, name := range voters {
			c.Kill(name) // otherwise raft keeps running during the two minutes of cleanup
		}
	})
}

func (c *cluster) start(name string) {
	job := func(run int64) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if first, done := c.runs[run]; done {
			c.t.Errorf("%s does run %d, which %s has done", name, run, first)
		}
		c.runs[run] = name
		c.runners = append(c.runners, name)
		c.lastRun = time.Now()
	}
	s := scheduler{voters: voters, dir: filepath.Join(c.dir, name), log: io.Discard, job: job}
	cfg := c.Config(parley.Config{Name: name})
	ended := make(chan error, 1)
	c.ended[name] = ended
	go func() { ended <- s.serve(cfg) }()
	c.Converge()
}

// kill kills a voter and waits until its files are closed.
func (c *cluster) kill(name string) {
	c.Kill(name)
	<-c.ended[name]
}

// wipe restarts a voter that was killed, without its data directory.
func (c *cluster) wipe(name string) {
	if err := os.RemoveAll(filepath.Join(c.dir, name)); err != nil {
		c.t.Fatal(err)
	}
	c.start(name)
}

// expectNoRun fails the test if a run starts within 20 seconds.
func (c *cluster) expectNoRun(why string) {
	c.t.Helper()
	runners := c.record()
	time.Sleep(20 * time.Second)
	if got := runners(); len(got) > 0 {
		c.t.Errorf("%s: got runs on %q, want none", why, got)
	}
}

// record returns a function that lists the nodes that have performed a run since record was called.
func (c *cluster) record() (since func() []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := len(c.runners)
	return func() []string {
		c.mu.Lock()
		defer c.mu.Unlock()
		return slices.Clone(c.runners[before:])
	}
}

// leader waits for three more runs, and returns the node that did the last.
func (c *cluster) leader() string {
	c.t.Helper()
	runners := c.record()
	for range testwait.Limit / time.Second {
		time.Sleep(time.Second)
		if names := runners(); len(names) >= 3 {
			return names[len(names)-1]
		}
	}
	c.t.Fatal("no node does the job")
	return ""
}

// approachRun waits until just before the next run, so that a leader that is partitioned now still believes it leads
// when the run is due.
func (c *cluster) approachRun() {
	c.mu.Lock()
	due := c.lastRun.Add(time.Second)
	c.mu.Unlock()
	if time.Until(due) < 100*time.Millisecond {
		due = due.Add(time.Second)
	}
	time.Sleep(time.Until(due) - 100*time.Millisecond)
}

func TestAnotherNodeTakesOver(t *testing.T) {
	simulate(t, func(c *cluster) {
		// Each round after the first needs the vote of the node that was restarted.
		for range 2 {
			leader := c.leader()
			c.kill(leader)
			c.leader()
			c.start(leader)
		}
		leader := c.leader()
		c.Stop(leader)
		if err := <-c.ended[leader]; err != nil {
			c.t.Error(err)
		}
		c.leader()
	})
}

func TestPartitionedLeaderRunsNothing(t *testing.T) {
	simulate(t, func(c *cluster) {
		leader := c.leader()
		c.approachRun()
		c.Cut(leader)
		runners := c.record()
		c.leader()
		time.Sleep(20 * time.Second)
		if slices.Contains(runners(), leader) {
			c.t.Errorf("%s is partitioned, but is among the runners %q", leader, runners())
		}

		// The next majority needs the node that returns.
		c.Heal()
		c.Converge()
		other := voters[(slices.Index(voters, leader)+1)%len(voters)]
		c.kill(other)
		c.leader()
	})
}

func TestNoRunWithoutAMajority(t *testing.T) {
	simulate(t, func(c *cluster) {
		c.leader()
		c.approachRun()
		c.Cut("a")
		c.Cut("b")
		c.expectNoRun("each voter is alone")
		c.Heal()
		c.leader()
	})
}

func TestWipedVoterCannotElectAStaleLeader(t *testing.T) {
	simulate(t, func(c *cluster) {
		c.leader()
		c.kill("c")
		c.leader()
		c.kill("a")
		c.kill("b")
		c.wipe("a")
		c.start("c")
		c.expectNoRun("only b has the latest claims")

		// The last majority needs the wiped node, as a new voter.
		c.start("b")
		c.leader()
		time.Sleep(20 * time.Second)
		c.kill("b")
		c.leader()
	})
}

func TestWipedMajorityDoesNotBootstrapAgain(t *testing.T) {
	simulate(t, func(c *cluster) {
		c.leader()
		for _, name := range voters {
			c.kill(name)
		}
		c.wipe("a")
		c.wipe("b")
		c.expectNoRun("only c has the claims, but is down")
		c.start("c")
		c.expectNoRun("c may lack the latest claims")
	})
}

// A leader whose clock is behind claims runs that are already done. Those claims must fail, even after a snapshot.
func TestOnlyTheFirstClaimWins(t *testing.T) {
	wantClaim := func(state *claims, run int64, want bool) {
		t.Helper()
		if got := state.Apply(&raft.Log{Data: encodeRun(run)}); got != want {
			t.Errorf("the claim of run %d got %v, want %v", run, got, want)
		}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	state := new(claims)
	wantClaim(state, 7, true)
	wantClaim(state, 7, false)
	wantClaim(state, 6, false)

	store := raft.NewInmemSnapshotStore()
	sink, err := store.Create(raft.SnapshotVersionMax, 1, 1, raft.Configuration{}, 1, nil)
	must(err)
	snapshot, err := state.Snapshot()
	must(err)
	must(snapshot.Persist(sink))
	_, stored, err := store.Open(sink.ID())
	must(err)
	restored := new(claims)
	must(restored.Restore(stored))
	wantClaim(restored, 7, false)
	wantClaim(restored, 8, true)
}

func TestNodeMustBeAVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := scheduler{voters: voters, dir: t.TempDir(), log: io.Discard}
		err := s.serve(parleytest.New(t).Config(parley.Config{Name: "d"}))
		if err == nil || !strings.Contains(err.Error(), "not one of the voters") {
			t.Errorf("got %v, want an error about the voters", err)
		}
	})
}
