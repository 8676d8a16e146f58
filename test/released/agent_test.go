//go:build integration

package released

import (
	"crypto/rand"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// newMachine returns a machine for a secured cluster.
func newMachine(t *testing.T, cluster string) *harness.Machine {
	m := harness.NewMachine(t)
	m.Env = append(m.Env, "PARLEY_CLUSTER="+cluster, "PARLEY_PRINT=on")
	return m
}

// agent is a running agent of any version.
type agent struct {
	*harness.Process
	machine       *harness.Machine
	program, name string
	addr          string // the address to join it at; tests set a leaf's to the address of its home
}

// startAgent starts a node with the identity NAME and the data directory NAME.data.
func startAgent(m *harness.Machine, program, name string, flags ...string) *agent {
	ready := filepath.Join(m.Dir, rand.Text())
	p := m.Start(program, append([]string{"agent", "--identity", name, "--data-dir", name + ".data",
		"--bind", "127.0.0.1:0", "--ready-file", ready}, flags...)...)
	return &agent{p, m, program, name, p.AwaitReady(ready)}
}

// command starts a subcommand of a.program that is directed at this agent.
func (a *agent) command(args ...string) *harness.Process {
	return a.machine.Start(a.program, append(args, "--agent", a.name)...)
}

// awaitMembers waits until the agent's member list, in JSON, contains text.
func (a *agent) awaitMembers(text string) {
	a.Until("its member list contains "+text, harness.Paced(func() bool {
		return strings.Contains(a.command("members", "--json").End(0), text)
	}))
}

func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}
