//go:build integration

package trust

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// replaceWithForeignNode stops a member and starts a node of another CA at its address. It counts the dials to that
// address.
func (w *world) replaceWithForeignNode(old *machine, isGraceful, hasCharter bool) (stranger *machine, dials *atomic.Int64) {
	if isGraceful {
		must(w.t, old.Shutdown(w.t.Context()))
	}
	old.off()
	time.Sleep(40 * time.Second)
	w.authority = newAuthority(w.t)
	w.editor = w.newEditor()
	if hasCharter {
		stranger = w.createCluster("prod")[0]
		stranger.off()
	} else {
		stranger = w.withFiles("prod", pki.Leaf{})
	}
	stranger.ip, dials = old.ip, new(atomic.Int64)
	w.net.Firewall(old.ip, func(_ uint16, udp bool) bool {
		if !udp {
			dials.Add(1)
		}
		return true
	})
	return stranger.on(), dials
}

func TestAddressOfAnotherCAIsNoLongerDialed(t *testing.T) {
	testwait.LongOnly(t)
	for name, c := range map[string]struct{ isGraceful, hasCharter bool }{
		"left": {true, true}, "crashed": {false, true}, "left, and the new node has a manually issued certificate": {true, false},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				all := w.createCluster("n1", "n2", "n3")
				_, dials := w.replaceWithForeignNode(all[2], c.isGraceful, c.hasCharter)
				time.Sleep(time.Minute)
				before := dials.Load()
				time.Sleep(time.Hour)
				if later := dials.Load() - before; before == 0 || later > 0 {
					t.Errorf("got %d dials in the first minute and %d in the following hour, want some and then none", before, later)
				}
			})
		})
	}
}

func TestConfiguredSeedOfAnotherCAIsStillRetried(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		seed := w.withFiles("seed", pki.Leaf{}).on()
		n := w.withFiles("n", pki.Leaf{}, seed).on()
		w.settle(seed, n, w.withFiles("other", pki.Leaf{}, n).on())
		stranger, _ := w.replaceWithForeignNode(seed, true, false)
		time.Sleep(5 * time.Minute)
		if s := n.Cluster.Seeds()[0]; s.Err == nil || !strings.Contains(s.Err.Error(), "authority") || time.Since(s.Tried) > time.Minute {
			t.Errorf("the seed's status is %+v, want a recent error about the CA", s)
		}
		stranger.off()
		seed.on()
		w.within(time.Minute, "the seed is joined again", func() bool { return n.lists(seed) })
	})
}

// A node that restarts with a certificate of a new CA is found as soon as the others trust that CA.
func TestAddressIsDialedAgainAfterAChangeOfTrust(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.withFiles("a", pki.Leaf{}).on()
		b, c := w.withFiles("b", pki.Leaf{}, a).on(), w.withFiles("c", pki.Leaf{}, a).on()
		w.settle(a, b, c)
		renewed, _ := w.replaceWithForeignNode(c, false, false)
		time.Sleep(5 * time.Minute)
		both := a.read(pki.FileAuthority) + renewed.read(pki.FileAuthority)
		renewed.write(pki.FileAuthority, both)
		time.Sleep(time.Minute)
		a.write(pki.FileAuthority, both)
		b.write(pki.FileAuthority, both)
		w.within(time.Minute, "the node is found", func() bool { return a.lists(renewed) })
	})
}

func (m *machine) read(name string) string {
	text, err := os.ReadFile(filepath.Join(m.cfg.Identity, name))
	must(m.w.t, err)
	return string(text)
}
