//go:build integration

package released

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// The servers are upgraded one at a time, while agents of both versions store and run jobs. Snapshots are written while
// the versions are mixed.
func TestReplicatedOutboxUpgradeUnderLoad(t *testing.T) {
	needHistory(t)
	testwait.LongOnly(t)
	t.Parallel()
	released, current := latest.build(t), harness.Build(t)
	c := newOutboxCluster(t, latest, "replicated", released, "s1", "s2", "s3")
	c.clearBirthTimes()
	leader := c.start(released, c.servers...)
	releasedAgent(c.machine, current, "upgraded", "--join", c.web.Addr)
	load := startJobLoad(t, c.client, newClient(t, c.machine, "upgraded"))

	load.awaitProgress(c.web, "before the upgrade")
	for i, server := range append(missing(c.servers, []string{leader}), leader) {
		c.stop(server)
		load.awaitProgress(c.web, "without "+server)
		c.start(current, server)
		load.awaitProgress(c.web, "after the restart of "+server)
		if i == 1 {
			c.forceSnapshots()
		}
	}

	load.stopAndCheck(c)
	c.runJobs(c.checkJobs())
	c.checkNothingDiscarded()
}

// A mixed outbox elects a leader even if only one server can win: the leader stops while one follower has its latest
// entries, and the other follower has been down. The quick form has the case in which a released server needs the
// pre-vote of a current one.
func TestMixedOutboxElectsALeader(t *testing.T) {
	needHistory(t)
	t.Parallel()
	programs := map[rune]string{'R': latest.build(t), 'C': harness.Build(t)}
	// The letters are the versions of the leader, the follower that is ahead, and the follower that is behind.
	for _, versions := range testwait.Size([]string{"RRC"}, []string{"RRC", "RCR", "CRR", "CCR", "CRC", "RCC"}) {
		for _, stop := range testwait.Size([]string{"kill"}, []string{"kill", "leave"}) {
			t.Run(versions+" "+stop, func(t *testing.T) {
				t.Parallel()
				program := func(i int) string { return programs[rune(versions[i])] }
				c := newOutboxCluster(t, latest, "replicated", program(0), "s1", "s2", "s3")
				c.clearBirthTimes()
				leader := c.start(program(0), c.servers...)
				followers := missing(c.servers, []string{leader})
				if program(1) != program(0) {
					c.stop(followers[0])
					c.start(program(1), followers[0])
				}
				load := startJobLoad(t, c.client)
				c.stop(followers[1])
				load.awaitProgress(c.web, "without "+followers[1])

				if stop == "kill" {
					c.agents[leader].Kill()
				} else {
					c.stop(leader)
				}
				c.launch(program(2), followers[1])
				load.awaitProgress(c.web, "without "+leader)
				load.stopAndCheck(c)
				c.checkNothingDiscarded()
			})
		}
	}
}

// forceSnapshots grows the log until every server has replaced its snapshot. It needs the workers of a jobLoad.
func (c *outboxCluster) forceSnapshots() {
	read := func(server string) []byte {
		content, _ := os.ReadFile(filepath.Join(c.dir, server, "shared-outbox", "replica", "snapshot"))
		return content
	}
	before := make(map[string][]byte)
	for _, server := range c.servers {
		before[server] = read(server)
	}
	for _, server := range c.servers {
		c.web.Until(server+" has written a snapshot", func() bool {
			_, err := c.client.Put(c.t.Context(), "@load", "load", make([]byte, 1_000_000))
			check(c.t, err)
			return !bytes.Equal(read(server), before[server])
		})
	}
}

// jobLoad stores keyed jobs through several agents, each of which also runs them.
type jobLoad struct {
	stopped   atomic.Bool
	producers sync.WaitGroup
	completed []atomic.Int64 // by producer

	mu           sync.Mutex
	acknowledged []sampleJob
	runs         map[string]int // by body
}

const producersPerAgent = 2

func startJobLoad(t *testing.T, agents ...*client.Client) *jobLoad {
	l := &jobLoad{completed: make([]atomic.Int64, len(agents)*producersPerAgent), runs: make(map[string]int)}
	t.Cleanup(l.producers.Wait)
	for _, agent := range agents {
		_, err := agent.Listen(t.Context(), "load", l.run, client.InGroup("@load"))
		check(t, err)
	}
	for producer := range l.completed {
		l.producers.Go(func() { l.produce(t, agents[producer%len(agents)], producer) })
	}
	return l
}

func (l *jobLoad) run(_ context.Context, m client.Message) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.runs[string(m.Body)]++
	return m.Body, nil
}

func putLoadJob(ctx context.Context, agent *client.Client, body string) (id string, err error) {
	return agent.Put(ctx, "@load", "load", []byte(body), client.KeepResult(), client.Key(body))
}

// produce stores one job after another, and waits for the result of each.
func (l *jobLoad) produce(t *testing.T, agent *client.Client, producer int) {
	for ctx := t.Context(); !l.stopped.Load(); l.completed[producer].Add(1) {
		body := fmt.Sprintf("job-%d-%d", producer, l.completed[producer].Load())
		id, err := putLoadJob(ctx, agent, body)
		if err == nil {
			l.mu.Lock()
			l.acknowledged = append(l.acknowledged, sampleJob{id: id, body: body})
			l.mu.Unlock()
			_, err = agent.JobResult(ctx, id)
		}
		if err != nil {
			if ctx.Err() == nil {
				t.Errorf("%s: %v", body, err)
			}
			return
		}
		time.Sleep(25 * time.Millisecond) // limits the number of jobs, since stopAndCheck needs two commits for each
	}
}

// awaitProgress waits until every producer has stored and completed further jobs.
func (l *jobLoad) awaitProgress(web *harness.Agent, when string) {
	for producer := range l.completed {
		goal := l.completed[producer].Load() + 3
		web.Until("jobs complete "+when, func() bool { return l.completed[producer].Load() >= goal })
	}
}

// stopAndCheck verifies that every acknowledged job has run once, and still has its result and its key.
func (l *jobLoad) stopAndCheck(c *outboxCluster) {
	l.stopped.Store(true)
	l.producers.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	c.t.Logf("%d jobs were acknowledged", len(l.acknowledged))
	for _, j := range l.acknowledged {
		c.checkResult(j, j.body)
		if id, err := putLoadJob(c.t.Context(), c.client, j.body); id != j.id || err != nil || l.runs[j.body] != 1 {
			c.t.Fatalf("%s ran %d times as %s, and storing it again returned %q, %v; want one run and the same ID", j.body, l.runs[j.body], j.id, id, err)
		}
	}
}
