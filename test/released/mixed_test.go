//go:build integration

package released

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// TestMixedCluster forms a secured cluster from one current node and one node of each release. Each released node
// exchanges every kind of message that it supports with the current node, and is then upgraded and rolled back.
func TestMixedCluster(t *testing.T) {
	needHistory(t)
	t.Parallel()
	m, current := newMachine(t, "shop"), harness.Build(t)
	programs := make([]string, len(releases))
	for i, r := range releases {
		programs[i] = r.build(t)
	}

	// The oldest release creates the CA. Each node's certificate is issued by a version other than the one that it
	// runs.
	m.Start(programs[0], "ca", "init").End(0)
	m.Start(programs[0], "ca", "issue", "today").End(0)
	today := startMember(t, m, current, "today")
	nodes := make([]*agent, len(releases))
	for i, r := range releases {
		m.Start(current, "ca", "issue", r.commit).End(0)
		nodes[i] = startMember(t, m, programs[i], r.commit, "--join", today.addr)
	}
	for _, node := range nodes {
		for _, other := range nodes {
			node.command("ping", "--wait", "--count", "1", other.name).End(0)
		}
	}

	for i, r := range releases {
		old := nodes[i]
		for _, client := range []string{programs[i], current} { // test both versions of the CLI against both agents
			old.program, today.program = client, client
			for _, pair := range [][2]*agent{{old, today}, {today, old}} {
				exchange(t, pair[0], pair[1])
				exchangeKeyed(t, pair[0], pair[1])
				if r.version >= v02 {
					exchangeHeaders(t, pair[0], pair[1])
					exchangeTopics(t, pair[0], pair[1])
					exchangeJobs(t, pair[0], pair[1])
				}
			}
		}
		if r.version < v02 {
			checkFallbacks(t, today, old)
		}
	}

	for i := range releases {
		upgraded := restart(t, nodes[i], today, current)
		exchange(t, upgraded, today)
		nodes[i] = restart(t, upgraded, today, programs[i])
		exchange(t, nodes[i], today)
		exchange(t, today, nodes[i])
		today = restart(t, today, nodes[i], current)
	}
}

// startMember starts an agent that accepts files into NAME.files.
func startMember(t *testing.T, m *harness.Machine, program, name string, flags ...string) *agent {
	check(t, os.MkdirAll(filepath.Join(m.Dir, name+".files"), 0o700))
	return startAgent(m, program, name, append(flags, "--files", name+".files")...)
}

// restart stops a and starts it again with program. While a is down, peer rotates the gossip key and stores a message
// for a. The restarted agent must receive both.
func restart(t *testing.T, a, peer *agent, program string) *agent {
	a.command("leave").End(0)
	a.End(0)
	peer.awaitMembers(`"left"`)
	peer.command("keys", "rotate").End(0)
	peer.command("send", "--outbox", a.name, "while away").End(0)
	a = startMember(t, a.machine, program, a.name, "--join", peer.addr)
	a.Await("while away")
	key := func(a *agent) string { return string(readFile(t, a.machine.Dir, a.name, "gossip.key")) }
	a.Until("it has the new key", harness.Paced(func() bool { return key(a) == key(peer) }))
	return a
}

// checkFallbacks uses topics, groups and headers in a cluster with a released node that supports none of them. Both
// agents are controlled with the current CLI.
func checkFallbacks(t *testing.T, today, old *agent) {
	// The sender must omit headers and short frames, which the released node cannot parse.
	for _, verb := range []string{"send", "push"} {
		today.command(verb, "--header", "traceparent=1", old.name, verb+" with a header").End(0)
		old.Await(verb + " with a header")
	}
	today.command("push", old.name, "one", "two", "the third push").End(0)
	old.Await("the third push")

	// A tag makes the released node a member of a group.
	old.command("tags", "set", "role=old").End(0)
	for _, verb := range []string{"send", "push"} {
		today.command(verb, "--wait", "@role=old", verb+" to a tag").End(0)
		old.Await(verb + " to a tag")
	}

	// The released node accepts a subscriber's metadata, and does not prevent an acknowledged publish from completing.
	subscriber := today.command("subscribe", "--count", "2", "orders.*")
	subscriber.Await("subscribed")
	old.awaitMembers(`"parley-topics"`)
	contains(t, today.command("publish", "--acked", "orders.new", "from the agent").End(0), today.name)
	visitor := today.machine.Start(today.program, "publish", "--acked", "--join", old.addr, "--identity", old.name, "orders.new", "through the released seed")
	contains(t, visitor.End(0), today.name)
	contains(t, subscriber.End(0), "through the released seed")
	for _, args := range [][]string{{"publish", "orders.new", "x"}, {"subscribe", "orders.*"}, {"listen", "--topic", "orders.*.new"}} {
		old.command(args...).Await("of another version")
	}
}

// TestMixedFaults runs the fault tests of test/faults/processes with a mix of released and current workers.
func TestMixedFaults(t *testing.T) {
	needHistory(t)
	testwait.LongOnly(t)
	for _, r := range releases {
		t.Run(r.commit, func(t *testing.T) {
			worker := filepath.Join(t.TempDir(), "worker.exe")
			faults := "./test/faults/processes"
			if r.version < v03 {
				faults = "./test/faults"
			}
			tool(t, r.source(t), "go", "test", "-tags=integration", "-c", "-buildvcs=false", "-o", worker, faults)
			t.Setenv("PARLEY_CHILD_RELEASED_WORKER", worker)
			out := tool(t, root, "go", "test", "-tags=integration", "-count=1", "-v", "-run", "^Test(RollingRestart|Kill|Suspend|Partition|Loss|Resets)$", "./test/faults/processes")
			contains(t, string(out), "runs the release")
			t.Logf("%s", out)
		})
	}
}
