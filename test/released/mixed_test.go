//go:build integration

package released

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// In a secured cluster, a released and a current node exchange every kind of message, under the control of either
// version of the command. The released node is then upgraded.
func TestMixedCluster(t *testing.T) {
	needHistory(t)
	t.Parallel()
	released, current := latest.build(t), harness.Build(t)
	for name, command := range map[string]string{"released command": released, "current command": current} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMachine(t, "shop")
			// Each node's certificate is issued by the version that the node does not run.
			m.Start(command, "ca", "init").End(0)
			m.Start(released, "ca", "issue", "today").End(0)
			m.Start(current, "ca", "issue", "old").End(0)
			today := startMember(t, m, current, "today")
			old := startMember(t, m, released, "old", "--join", today.addr)
			old.program, today.program = command, command
			for _, pair := range [][2]*agent{{old, today}, {today, old}} {
				exchange(t, pair[0], pair[1])
				exchangeKeyed(t, pair[0], pair[1])
				exchangeHeaders(t, pair[0], pair[1])
				exchangeTopics(t, pair[0], pair[1])
				exchangeJobs(t, pair[0], pair[1])
			}
			exchange(t, restart(t, old, today, current), today)
		})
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

// TestMixedFaults runs the fault tests of test/faults/processes with a mix of released and current workers.
func TestMixedFaults(t *testing.T) {
	needHistory(t)
	testwait.LongOnly(t)
	const faults = "./test/faults/processes"
	worker := filepath.Join(t.TempDir(), "worker.exe")
	tool(t, latest.source(t), "go", "test", "-tags=integration", "-c", "-buildvcs=false", "-o", worker, faults)
	t.Setenv("PARLEY_CHILD_RELEASED_WORKER", worker)
	out := tool(t, root, "go", "test", "-tags=integration", "-count=1", "-v", "-run", "^Test(RollingRestart|Kill|Suspend|Partition|Loss|Resets)$", faults)
	contains(t, string(out), "runs the release")
	t.Logf("%s", out)
}
