//go:build integration

package released

import (
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
)

// Releases before 0.3 cannot parse a "home" rule in a policy. As docs/operations/upgrades.md warns, a running node
// stops loading revocations, and a stopped node fails to start.
func TestReleasedNodeRejectsHomeRule(t *testing.T) {
	needHistory(t)
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no SIGHUP")
	}
	t.Parallel()
	eachReleaseBefore(t, v03, func(t *testing.T, r release) {
		m, program := newMachine(t, "shop"), r.build(t)
		m.Start(program, "ca", "init").End(0)
		m.Start(program, "ca", "issue", "old", "lost").End(0)
		old := startAgent(m, program, "old")
		lost := startAgent(m, program, "lost", "--join", old.addr)

		check(t, os.WriteFile(filepath.Join(m.Dir, "old", "policy"), []byte("node:old home *\n"), 0o600))
		check(t, os.WriteFile(filepath.Join(m.Dir, "old", "revoked"), []byte("node:lost\n"), 0o600))
		old.Signal(syscall.SIGHUP)
		old.Await(`home.* is no.* kind of message`)
		lost.command("send", "--wait", "old", "not revoked yet").End(0)

		old.Kill()
		again := m.Start(program, "agent", "--identity", "old", "--bind", "127.0.0.1:0")
		if again.Wait() == 0 {
			t.Error("the agent accepted a policy with a home rule, want a failure")
		}
		contains(t, again.Err(), "line 1", "kind of message")
	})
}
