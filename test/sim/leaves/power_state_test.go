//go:build integration

package leaves

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
)

func (w *world) setPolicy(n *node, policy string) {
	must(w.t, os.WriteFile(filepath.Join(n.Cluster.Identity().Dir(), pki.FilePolicy), []byte(policy), 0o600))
	must(w.t, n.Cluster.ReloadIdentity())
}

func TestMapIsRepairedWithLeavesThatSavePower(t *testing.T) {
	for name, c := range map[string]struct{ mayWrite, writer string }{
		"only a leaf writes":   {"leaf1", "leaf1"},
		"only leaves write":    {"leaf*", "leaf1"},
		"only the home writes": {"home", "home"},
		"all write":            {"*", "leaf1"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.member("home")
				leaf := w.leaf("leaf1", savePower)
				w.leaf("leaf2", savePower)
				maps := make(map[string]*parley.Map[bool])
				for _, n := range w.nodes {
					w.setPolicy(n, "node:* home *\nnode:* send *\nnode:"+c.mayWrite+" write flags\n")
					m, err := parley.ShareMap[bool](n.Node, "flags")
					must(t, err)
					maps[n.Name()] = m
				}
				time.Sleep(2 * time.Minute)
				if rate := leaf.bytesPerSecond(time.Minute); rate > 30 {
					t.Errorf("got %d bytes per second, want at most 30", rate)
				}
				heal := w.cut(leaf)
				time.Sleep(70 * time.Second)
				must(t, maps[c.writer].Set("k", true))
				time.Sleep(15 * time.Second)
				heal()
				for name, m := range maps {
					w.until(name+" has the change", func() bool {
						_, ok := m.Get("k")
						return ok
					})
				}
			})
		})
	}
}

func TestNewPolicyWakesAPowerSavingLeaf(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		home := w.member("home")
		leaf := w.leaf("leaf", savePower)
		heal := w.cut(leaf)
		time.Sleep(130 * time.Second) // midway between two dial attempts
		heal()
		w.setPolicy(leaf, "node:* home *\n")
		w.within(5*time.Second, "back", func() bool { return list([]*node{home}, []*node{leaf}, cluster.Alive) })
	})
}

func TestLeafTakesAHomeThatANewPolicyAllows(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(2)
		leaf := w.prepare("leaf", true, func(cfg *parley.Config) { cfg.Cluster.Leaf = cluster.LeafAlways })
		w.setPolicy(leaf, "node:hub0 home *\n")
		must(t, leaf.Join(t.Context()))
		time.Sleep(3 * time.Second)
		if homes := leaf.Cluster.Reach().Homes; len(homes) != 1 {
			t.Fatalf("got homes %v, want 1", homes)
		}
		w.setPolicy(leaf, "node:* home *\n")
		w.within(time.Second, "a second home", func() bool { return len(leaf.Cluster.Reach().Homes) == 2 })
	})
}
