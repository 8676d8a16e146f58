//go:build integration

package restart

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/restarts"
)

// TestNodesReunite runs a seeded sample of the cases. A large PARLEY_TEST_COUNT runs all of them.
func TestNodesReunite(t *testing.T) {
	cases := restarts.Cases(testwait.Rand(t.Name()), 0, 20*time.Second, 55*time.Second, 3*time.Minute)
	cases = cases[:min(len(cases), testwait.Count(testwait.Size(40, 200)))]
	var played, checked atomic.Int64
	t.Cleanup(func() {
		t.Logf("%d cases, %d reunions", played.Load(), checked.Load())
		if played.Load() >= 40 && checked.Load() < played.Load() {
			t.Error("too few cases have checked a reunion")
		}
	})
	for _, c := range cases {
		t.Run(c.String(), func(t *testing.T) {
			t.Parallel()
			simulate(t, func(t *testing.T, w *world) {
				nodes := c.Nodes(w.address(1))
				played.Add(1)
				checked.Add(int64(c.Run(newDriver(w, c, nodes), nodes)))
			})
		})
	}
}

// driver is a restarts.Driver whose nodes are the machines of a world, in the same order.
type driver struct {
	*world
	discovered atomic.Value // the output of the discovery command
}

func newDriver(w *world, c restarts.Case, nodes []*restarts.Node) *driver {
	d := &driver{world: w}
	for _, n := range nodes {
		m := w.newMachine(n.Name)
		if c.DataDir {
			withDataDir(m)
		}
		if n.Leaf {
			asLeaf(m)
		}
		if c.Setup.HasFiles() {
			withFiles(m)
		}
		for _, seed := range n.Seeds {
			if c.Setup.JoinsOnce() {
				m.join = append(m.join, seed.String())
			} else if !c.Setup.IsInvited() {
				m.cfg.RetryJoin = append(m.cfg.RetryJoin, seed.String())
			}
		}
		if c.Setup == restarts.Discovery {
			m.cfg.RetryJoin = []string{"exec:discover"}
			m.cfg.SeedCommand = func(context.Context, string) ([]byte, error) { return []byte(d.discovered.Load().(string)), nil }
		}
	}
	if c.Setup.IsInvited() {
		w.invite(w.machines...)
	}
	d.Readdress(nodes)
	return d
}

// invite creates a cluster for the first machine, and invites the others.
func (w *world) invite(machines ...*machine) {
	desk := charter.NewEditor(w.authority.Signer())
	first := machines[0]
	for _, m := range machines {
		m.identity = filepath.Join(w.dir, m.cfg.Name, "identity")
		if m != first {
			terms := charter.Terms{Name: m.cfg.Name, Issuer: m.cfg.Leaf == 0, Until: time.Now().Add(time.Hour), Seeds: []string{first.addr.String()}}
			invitation, err := desk.Invite(terms)
			must(w.t, err)
			m.invitation = invitation.Reveal()
		}
	}
	_, err := trust.Create(desk, first.identity, first.cfg.Name, nil)
	must(w.t, err)
}

func (d *driver) Start(n *restarts.Node) bool { return d.machines[n.Index].tryStart() == nil }
func (d *driver) Wipe(n *restarts.Node)       { must(d.t, os.RemoveAll(d.machines[n.Index].cfg.DataDir)) }
func (d *driver) Sleep(pause time.Duration)   { time.Sleep(pause) }

func (d *driver) Stop(n *restarts.Node, how restarts.Stop) {
	switch m := d.machines[n.Index]; how {
	case restarts.Graceful:
		m.leave()
	case restarts.Kill:
		m.kill()
	case restarts.PowerLoss:
		m.process.Host().Power(false)
		m.kill()
	}
}

func (d *driver) Readdress(all []*restarts.Node) {
	var addrs []string
	for _, n := range all {
		d.machines[n.Index].addr = n.Addr
		addrs = append(addrs, n.Addr.String())
	}
	d.discovered.Store(strings.Join(addrs, " "))
}

func (d *driver) AwaitUnited(nodes []*restarts.Node, limit time.Duration) {
	var machines []*machine
	for _, n := range nodes {
		machines = append(machines, d.machines[n.Index])
	}
	d.awaitUnited(limit, machines...)
}
