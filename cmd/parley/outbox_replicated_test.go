//go:build integration && unix

package main

import (
	"bytes"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/monitor/replication"
)

// outboxCluster has the servers of a replicated outbox, and the agent "web", which is the seed, producer and worker.
type outboxCluster struct {
	*host
	agents map[string]*node
	jobs   map[string]string // ID by body
}

func newOutboxCluster(t *testing.T, list string) *outboxCluster {
	c := &outboxCluster{host: newHost(t), agents: map[string]*node{}, jobs: map[string]string{}}
	c.env = append(c.env, "PARLEY_AGENT=web")
	c.startAgents(list, "web")
	return c
}

// startAgents starts agents with --outbox-at list.
func (c *outboxCluster) startAgents(list string, names ...string) {
	c.t.Helper()
	for _, name := range names {
		flags := []string{"--outbox-at", list, "--data-dir", name}
		if running := slices.Collect(maps.Keys(c.agents)); len(running) > 0 {
			flags = append(flags, "--join", c.agents[slices.Max(running)].addr) // "web", unless it is restarting
		}
		c.agents[name] = c.agent(name, flags...)
	}
}

// interrupt sends Ctrl-C to the agents simultaneously, and waits until they have exited.
func (c *outboxCluster) interrupt(names ...string) {
	c.t.Helper()
	for _, name := range names {
		c.agents[name].Interrupt()
	}
	for _, name := range names {
		c.agents[name].wantExit(0)
		delete(c.agents, name)
	}
}

func (c *outboxCluster) kill(names ...string) {
	for _, name := range names {
		c.agents[name].Kill()
		delete(c.agents, name)
	}
}

func (c *outboxCluster) restart(list, name string) {
	c.t.Helper()
	c.interrupt(name)
	c.startAgents(list, name)
}

func (c *outboxCluster) replication(server string) replication.Status {
	c.t.Helper()
	var info struct{ Replication replication.Status }
	if err := json.Unmarshal([]byte(c.must("info", "--agent", server, "--json")), &info); err != nil {
		c.t.Fatal(err)
	}
	return info.Replication
}

// awaitRedundancy waits until each listed server reports a leader, and exactly these servers as current voters.
func (c *outboxCluster) awaitRedundancy(list string) {
	c.t.Helper()
	servers := replication.Servers(list)
	for _, server := range servers {
		eventually(c.t, server+" reports full redundancy", func() bool {
			status := c.replication(server)
			return status.Leader != "" && slices.EqualFunc(status.Servers, servers, func(s replication.Server, name string) bool {
				return s.Name == name && s.State == replication.Current
			})
		})
	}
}

// store stores a job whose idempotency key is its body.
func (c *outboxCluster) store(body string) {
	c.t.Helper()
	id := c.storesJob("--result", "--idempotency-key", body, "@g", body)
	if earlier, ok := c.jobs[body]; ok && earlier != id {
		c.t.Errorf("the key %q stored %s and then %s", body, earlier, id)
	}
	c.jobs[body] = id
}

// checkJobs runs the waiting jobs, and verifies that every job has kept its key and its result, and has run once.
func (c *outboxCluster) checkJobs() {
	c.t.Helper()
	worker := c.listen("web", "--group", "g", "--exec", `body=$(cat); echo "$body" | tee -a runs`)
	for body, id := range c.jobs {
		if result := c.must("outbox", "result", id); result != body+"\n" {
			c.t.Errorf("result of %q: got %q, want the body", body, result)
		}
		c.store(body)
	}
	c.awaitEmptyOutbox("web")
	worker.Interrupt()
	worker.wantExit(0)
	if runs, _ := os.ReadFile(filepath.Join(c.dir, "runs")); bytes.Count(runs, []byte("\n")) != len(c.jobs) {
		c.t.Errorf("want %d jobs to run once each, got:\n%s", len(c.jobs), runs)
	}
}

// awaitOutage waits until a lookup through the agent reports the outbox as unavailable, in words that match pattern.
func (c *outboxCluster) awaitOutage(agent, pattern string) {
	c.t.Helper()
	eventually(c.t, agent+" reports the outage", func() bool {
		r := c.do("outbox", "result", "--agent", agent, "--no-wait", "--timeout", "500ms", c.jobs["waiting"])
		c.t.Log(r.err)
		if strings.Contains(r.err, "has no job") {
			c.t.Fatal("an unavailable job is reported as missing")
		}
		return r.code == 2 && matches("is unavailable.*"+pattern, r.err)
	})
}

// cannotStore verifies that a store fails as NOT DELIVERED. checkJobs detects if that job runs nevertheless.
func (c *outboxCluster) cannotStore(agent string) {
	c.t.Helper()
	c.failsAtTimeout(2, []string{"NOT DELIVERED", "is unavailable"}, "send", "--agent", agent, "--outbox", "--timeout", "2s", "@g", "rejected")
}

// startWithJobs returns a cluster whose outbox has a finished job and a waiting job.
func startWithJobs(t *testing.T, list string) *outboxCluster {
	c := newOutboxCluster(t, list)
	c.startAgents(list, replication.Servers(list)...)
	c.store("finished")
	c.checkJobs()
	c.store("waiting")
	if strings.Contains(list, ",") {
		c.awaitRedundancy(list)
	}
	return c
}

func TestReplicatedOutboxSurvivesRestarts(t *testing.T) {
	c := startWithJobs(t, "a,b,c")
	for _, server := range []string{"a", "b", "c"} {
		c.interrupt(server)
		c.store("without-" + server)
		c.startAgents("c, b, a", server)
		c.awaitRedundancy("a,b,c")
	}
	c.interrupt("a", "b", "c", "web")
	c.startAgents("a,b,c", "web", "c", "b", "a")
	c.checkJobs()
	c.awaitRedundancy("a,b,c")
	if discarded, _ := filepath.Glob(filepath.Join(c.dir, "*/shared-outbox/discarded")); len(discarded) > 0 {
		t.Errorf("healthy servers have discarded their files: %s", discarded)
	}
}

func TestReplicatedOutboxToleratesTwoFailuresOfFive(t *testing.T) {
	c := startWithJobs(t, "a,b,c,d,e")
	c.kill("a", "b")
	c.store("later")
	c.checkJobs()
}

func TestReplicatedOutboxGrowsFromOneHost(t *testing.T) {
	c := startWithJobs(t, "b")
	c.restart("a,b,c", "web")
	c.startAgents("a,b,c", "a", "c")
	c.store("during-the-change")
	c.restart("a,b,c", "b")
	c.awaitRedundancy("a,b,c")
	c.kill("b")
	c.checkJobs()
}

func TestReplicatedOutboxSwapsAServer(t *testing.T) {
	t.Parallel()
	for _, state := range []string{"running", "lost"} {
		t.Run(state, func(t *testing.T) {
			c := startWithJobs(t, "a,b,c")
			if state == "lost" {
				c.kill("a")
			}
			restarting := slices.Sorted(maps.Keys(c.agents))
			c.startAgents("b,c,d", "d")
			for _, name := range restarting {
				c.restart("b,c,d", name)
				c.store("after-" + name)
			}
			c.awaitRedundancy("b,c,d")
			if state == "running" {
				c.interrupt("a")
			}
			c.kill("b") // the new server must now be part of the majority
			c.checkJobs()
		})
	}
}

func TestReplicatedOutboxWaitsForMatchingLists(t *testing.T) {
	c := newOutboxCluster(t, "a,b,c")
	c.startAgents("a,b,c", "a", "b")
	c.startAgents("b,c,d", "c", "d")
	c.awaitFinding("web", "shared_outbox", "--outbox-at")
	c.cannotStore("a")
	c.cannotStore("d")

	c.interrupt("d")
	c.restart("a,b,c", "c")
	c.store("first")
	c.checkJobs()
}

func TestReplicatedOutboxIsNotCreatedTwice(t *testing.T) {
	c := startWithJobs(t, "a,b,c")
	c.startAgents("d,e,f", "d", "e", "f")
	c.awaitFinding("web", "shared_outbox", "--outbox-at")
	c.cannotStore("d")
	c.cannotStore("e")
	c.checkJobs()
}

func TestReplicatedOutboxStopsWithoutAMajority(t *testing.T) {
	const list = "s1,s2,s3"
	c := startWithJobs(t, list)
	c.kill("s2", "s3")
	for _, agent := range []string{"web", "s1"} {
		c.awaitOutage(agent, "s2.*s3")
		c.cannotStore(agent)
	}
	c.must("send", "s1", "direct")
	c.stores("s1", "from the local outbox")
	c.agents["s1"].awaitStdout("from the local outbox")

	c.startAgents(list, "s3")
	c.checkJobs()
}

func TestReplicatedOutboxAcceptsRaftOnlyFromServers(t *testing.T) {
	c := startWithJobs(t, "a,b,c")
	c.restart("a,b,web", "web") // a node cannot admit itself
	const listener = "parley/raft/0123456789abcdef"
	c.wantOutput(7, []string{listener}, "connect", "--agent", "web", "a", listener)
	c.agents["a"].awaitStderr("rejected a connection to an internal listener")
}
