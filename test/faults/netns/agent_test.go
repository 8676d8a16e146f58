//go:build integration && linux

package netns

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) {
	harness.Role("dns", serveHeadless)
	harness.Role("fetch", fetchLines)
	harness.Role("middlebox", middlebox.serve)
	os.Exit(harness.Main(m))
}

// host is a network namespace that agents run on.
type host struct {
	*harness.Host
	caDir string // directory of the network's certificate authority
}

func newNetwork(t *testing.T, n int) (hosts []*host) {
	t.Helper()
	authority := filepath.Join(t.TempDir(), "ca")
	for _, h := range harness.Hosts(t, n) {
		hosts = append(hosts, &host{h, authority})
	}
	newMachine(t).Parley("ca", "init", "--dir", authority).End(0)
	return hosts
}

// newMachine returns a machine that takes the cluster name from its certificates.
func newMachine(t *testing.T) *harness.Machine {
	m := harness.NewMachine(t)
	m.Env = slices.DeleteFunc(m.Env, func(kv string) bool { return strings.HasPrefix(kv, "PARLEY_CLUSTER=") })
	m.Env = append(m.Env, "PARLEY_PROFILE=local") // these tests wait for failure detection and for failed nodes to be removed
	return m
}

type agent struct {
	*harness.Agent
	*host
	inbox *harness.Process // prints the messages that the agent receives
}

// start runs an agent with an identity and a listener, and waits until both are ready.
func (h *host) start(t *testing.T, name string, flags ...string) *agent {
	t.Helper()
	m := newMachine(t)
	m.Parley("ca", "issue", "--ca", h.caDir, "--out", m.Dir, name).End(0)
	m.Host = h.Host
	a := m.Agent(name, append(flags, "--identity", filepath.Join(m.Dir, name))...)
	return &agent{a, h, a.Listen()}
}

// waitStatus waits until a lists all of agents with the given status.
func (a *agent) waitStatus(t *testing.T, status string, agents ...*agent) {
	t.Helper()
	var names []string
	for _, other := range agents {
		names = append(names, other.Name)
	}
	a.WaitStatus(status, names...)
}

// mustSend fails the test unless a single send delivers the message.
func (a *agent) mustSend(t *testing.T, to *agent, body string) {
	t.Helper()
	a.Parley("send", to.Name, body, "--timeout", "1m").End(0)
	to.inbox.Await(body)
}

// sendWithRetry repeats a message until it is delivered. For some seconds after a partition, the kernel may still
// report no route to the host.
func (a *agent) sendWithRetry(t *testing.T, to *agent, body string) {
	t.Helper()
	testwait.For(t, a.Name+" sends to "+to.Name, harness.Paced(func() bool {
		_, errs, code := a.Run("send", to.Name, body, "--timeout", "1m")
		if code != 0 && !strings.Contains(errs, "NOT DELIVERED") {
			t.Fatalf("%s to %s: exit %d: %s", a.Name, to.Name, code, errs)
		}
		return code == 0
	}))
	to.inbox.Await(body)
}
