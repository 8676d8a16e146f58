package released

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/test/harness"
)

// newMachine returns a machine for the secured cluster "shop".
func newMachine(t *testing.T) *harness.Machine {
	m := harness.NewMachine(t)
	m.Env = append(m.Env, "PARLEY_CLUSTER=shop", "PARLEY_PRINT=on", "PARLEY_TIMEOUT=1m",
		"PARLEY_PROFILE=lan") // no node here fails, however slow the machine is
	return m
}

// agent is a running agent of either version.
type agent struct {
	*harness.Process
	machine             *harness.Machine
	program, name, addr string
}

// startAgent starts a node with the identity NAME and the data directory NAME.data.
func startAgent(m *harness.Machine, program, name string, flags ...string) *agent {
	ready := filepath.Join(m.Dir, rand.Text())
	p := m.Start(program, append([]string{"agent", "--identity", name, "--data-dir", name + ".data",
		"--bind", "127.0.0.1:0", "--ready-file", ready}, flags...)...)
	return &agent{p, m, program, name, p.AwaitReady(ready)}
}

// verb starts a verb of a.program that addresses the agent.
func (a *agent) verb(args ...string) *harness.Process {
	return a.machine.Start(a.program, append(args, "--agent", a.name)...)
}

func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

// In the archive, node1 has delivered to node2. For node3 it holds six messages and a dead letter.
func TestStoredFiles(t *testing.T) {
	t.Parallel()
	m, program := newMachine(t), harness.Build(t)
	archive, err := gzip.NewReader(bytes.NewReader(readFile(t, "testdata", "data.tar.gz")))
	check(t, err)
	untar(t, m.Dir, archive)
	if _, err := identity.Load(filepath.Join(m.Dir, "node1")); errors.Is(err, identity.ErrNotYetValid) {
		t.Skip(err)
	}

	one := startAgent(m, program, "node1")
	contains(t, one.verb("keys", "list").End(0), "d0f30a2a")
	contains(t, one.verb("outbox", "show", "node3/6", "--json").End(0), `"state":"expired"`, `"body":"expires"`)
	contains(t, one.verb("outbox", "show", "node3/7").End(0), strings.Repeat("x", 300_000))

	m.Parley("ca", "issue", "node3").End(0) // by the stored authority
	three := startAgent(m, program, "node3", "--join", one.addr)
	three.Await(`(?s)waits 1.*waits 2.*waits 3.*waits 4.*waits 5.*xxxx`)

	two := startAgent(m, program, "node2", "--join", one.addr)
	one.verb("send", "--outbox", "node2", "the stream goes on").End(0)
	two.Await("the stream goes on")
	// Had node2 not understood its marks, it would have been told to skip the earlier messages.
	contains(t, two.verb("info", "--json").End(0), `"missed":0,"not_now":0,"skipped":0`)
	for _, a := range []*agent{one, two, three} {
		if strings.Contains(a.Err(), "damage") {
			t.Errorf("%s:\n%s", a.name, a.Err())
		}
	}
}
