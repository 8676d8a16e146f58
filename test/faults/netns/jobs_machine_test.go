//go:build integration && linux

package netns

import (
	"encoding/json"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// jobMachine runs an agent of a secured cluster that has a shared outbox.
type jobMachine struct {
	*harness.Machine
	t        *testing.T
	random   *rand.Rand
	name     string
	identity string // directory
	flags    []string
	agent    *harness.Agent
	client   *client.Client // reconnects when the agent restarts
}

// newJobMachines prepares machines without starting their agents. The first one is the seed, and has the CA.
func newJobMachines(t *testing.T, outboxAt string, names ...string) (machines []*jobMachine) {
	hosts := harness.QuickHosts(t, len(names), "iptables", "strace")
	identities := t.TempDir()
	for i, name := range names {
		m := &jobMachine{Machine: newMachine(t), t: t, name: name, identity: filepath.Join(identities, name)}
		m.Host, m.random = hosts[i], testwait.Rand(t.Name()+name)
		m.flags = []string{"--bind", "0.0.0.0:7946", "--identity", m.identity, "--data-dir", "data", "--outbox-at", outboxAt}
		if i > 0 {
			m.flags = append(m.flags, "--retry-join", hosts[0].IP)
		}
		machines = append(machines, m)
	}
	machines[0].Parley(append([]string{"ca", "issue", "--init", "--ca", "ca", "--out", identities}, names...)...).End(0)
	return machines
}

func (m *jobMachine) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatalf("%s: %v", m.name, err)
	}
}

func (m *jobMachine) start() {
	m.agent = m.Agent(m.name, m.flags...)
	if m.client != nil {
		return
	}
	var err error
	m.client, err = client.New(client.Config{Socket: m.info().Socket, Timeout: testwait.Limit, Logger: slog.New(slog.DiscardHandler)})
	m.must(err)
	m.t.Cleanup(func() { m.client.Close() })
}

type agentInfo struct {
	Socket      string
	Replication replication.Status
}

func (m *jobMachine) info() (info agentInfo) {
	m.must(json.Unmarshal([]byte(m.agent.Parley("info", "--json").End(0)), &info))
	return info
}

// dataPath returns a path in the agent's data directory.
func (m *jobMachine) dataPath(name string) string { return filepath.Join(m.Dir, "data", name) }

// wipe empties the data directory, which may be a mount point.
func (m *jobMachine) wipe() {
	entries, err := os.ReadDir(m.dataPath(""))
	m.must(err)
	for _, entry := range entries {
		m.must(os.RemoveAll(m.dataPath(entry.Name())))
	}
}
