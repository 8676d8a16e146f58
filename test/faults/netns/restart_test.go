//go:build integration && linux

package netns

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/test/tools/restarts"
)

// TestAgentsReunite runs a seeded sample of the test/sim/restart cases with real agents and default timings.
func TestAgentsReunite(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	var checked atomic.Int64
	t.Cleanup(func() {
		if checked.Load() == 0 {
			t.Error("no case has checked a reunion")
		}
	})
	for _, c := range restarts.Cases(testwait.Rand(t.Name()), 0, 10*time.Second)[:testwait.Count(8)] {
		t.Run(c.String(), func(t *testing.T) {
			t.Parallel()
			nodes := c.Nodes(netip.MustParseAddrPort("10.77.0.1:7946"))
			checked.Add(int64(c.Run(newRestartDriver(t, c, nodes), nodes)))
		})
	}
}

// restartDriver is a restarts.Driver that runs each agent in a network namespace.
type restartDriver struct {
	t        *testing.T
	c        restarts.Case
	shared   string // directory of the CA, the identities and the output of the discovery command
	machines []*harness.Machine
	agents   []*harness.Process
}

func newRestartDriver(t *testing.T, c restarts.Case, nodes []*restarts.Node) *restartDriver {
	d := &restartDriver{t: t, c: c, shared: t.TempDir(), agents: make([]*harness.Process, c.Size)}
	for _, host := range harness.Hosts(t, c.Size) {
		m := newMachine(t)
		m.Env = append(m.Env, "PARLEY_PROFILE=lan", "PARLEY_PRINT=on")
		m.Host = host
		d.machines = append(d.machines, m)
	}
	if c.Setup.HasFiles() {
		d.machines[0].Parley(append([]string{"ca", "issue", "--init", "--ca", d.path("ca"), "--out", d.shared}, d.names()...)...).End(0)
	}
	d.Readdress(nodes)
	return d
}

func (d *restartDriver) path(names ...string) string {
	return filepath.Join(append([]string{d.shared}, names...)...)
}

func (d *restartDriver) names() (names []string) {
	for i := range d.c.Size {
		names = append(names, fmt.Sprint("n", i+1))
	}
	return names
}

// command returns the same arguments at each start, apart from the port.
func (d *restartDriver) command(n *restarts.Node) (args []string) {
	setup := d.c.Setup
	switch {
	case setup.IsInvited() && n.Index == 0:
		args = append([]string{"init", "--ca", d.path("ca"), "--out", d.shared, "--identity", "identity"}, d.names()...)
	case setup.IsInvited():
		args = []string{"agent", "--join", "file:" + d.path(n.Name, "invitation"), "--identity", "identity"}
	case setup.HasFiles():
		args = []string{"agent", "--identity", d.path(n.Name)}
	default:
		args = []string{"agent", "--name", n.Name, "--insecure", "--cluster", "test"}
	}
	for _, seed := range n.Seeds {
		if setup.JoinsOnce() {
			args = append(args, "--join", seed.String())
		} else if !setup.IsInvited() {
			args = append(args, "--retry-join", seed.String())
		}
	}
	if setup == restarts.Discovery {
		args = append(args, "--retry-join", "exec:cat "+d.path("addresses"))
	}
	if d.c.DataDir {
		args = append(args, "--data-dir", "data")
	}
	if n.Leaf {
		args = append(args, "--leaf=on")
	}
	return append(args, "--bind", fmt.Sprint("0.0.0.0:", n.Addr.Port()), "--ready-file", "ready")
}

func (d *restartDriver) Start(n *restarts.Node) bool {
	m := d.machines[n.Index]
	m.Host.Unplug(false)
	ready := filepath.Join(m.Dir, "ready")
	_ = os.Remove(ready) // a killed agent leaves it behind
	agent := m.Parley(d.command(n)...)
	d.agents[n.Index] = agent
	testwait.For(d.t, n.Name+" is ready or has exited", func() bool {
		_, err := os.Stat(ready)
		return err == nil || agent.Ended()
	})
	if agent.Ended() && !d.c.Setup.JoinsOnce() {
		d.t.Fatalf("%s has exited: %s", n.Name, agent.Err())
	}
	return !agent.Ended()
}

func (d *restartDriver) Stop(n *restarts.Node, how restarts.Stop) {
	switch agent := d.agents[n.Index]; how {
	case restarts.Graceful:
		agent.Interrupt()
		agent.End(0)
	case restarts.Kill:
		agent.Kill()
	case restarts.PowerLoss:
		d.machines[n.Index].Host.Unplug(true)
		agent.Kill()
	}
}

func (d *restartDriver) Wipe(n *restarts.Node) {
	if err := os.RemoveAll(filepath.Join(d.machines[n.Index].Dir, "data")); err != nil {
		d.t.Fatal(err)
	}
}

func (d *restartDriver) Readdress(all []*restarts.Node) {
	var addrs []string
	for _, n := range all {
		host := d.machines[n.Index].Host
		if ip := n.Addr.Addr().String(); ip != host.IP {
			host.Move(ip)
		}
		if out, err := host.Command("ip", "neigh", "flush", "all").CombinedOutput(); err != nil {
			d.t.Fatalf("ip neigh flush: %v: %s", err, out)
		}
		addrs = append(addrs, n.Addr.String())
	}
	if err := os.WriteFile(d.path("addresses"), []byte(strings.Join(addrs, "\n")), 0o600); err != nil {
		d.t.Fatal(err)
	}
}

func (d *restartDriver) Sleep(pause time.Duration) { time.Sleep(pause) }

// AwaitUnited also sends between all pairs. It checks the limit only in a timed run.
func (d *restartDriver) AwaitUnited(nodes []*restarts.Node, limit time.Duration) {
	begun := time.Now()
	lists := func(n *restarts.Node) string {
		return d.machines[n.Index].Parley("members", "--status", "alive", "--json").End(0)
	}
	testwait.For(d.t, "the agents list exactly each other", harness.Paced(func() bool {
		want := instancesOf(lists(nodes[0]))
		return len(want) == len(nodes) && !slices.ContainsFunc(nodes, func(n *restarts.Node) bool { return !slices.Equal(instancesOf(lists(n)), want) })
	}))
	if took := time.Since(begun); testwait.Timed() && took > limit {
		d.t.Errorf("the agents reunited after %v, want at most %v", took, limit)
	}
	for _, from := range nodes {
		for _, to := range nodes {
			if from != to {
				d.machines[from.Index].Parley("send", "--wait", to.Name, "hello").End(0)
			}
		}
	}
}

var instancePattern = regexp.MustCompile(`"instance":"?\w+`)

func instancesOf(membersJSON string) []string { return instancePattern.FindAllString(membersJSON, -1) }
