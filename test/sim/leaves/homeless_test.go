//go:build integration

package leaves

import (
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

func withoutSeeds(cfg *parley.Config) { cfg.Seeds = nil }

func TestPowerSavingLeafDialsANewSeed(t *testing.T) {
	for _, outage := range []time.Duration{70 * time.Second, 100 * time.Second} {
		t.Run(outage.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				home := w.member("home")
				leaf := w.leaf("leaf", savePower, func(cfg *parley.Config) { cfg.Seeds = append(cfg.Seeds, "10.1.0.3:7946") })
				home.process.Kill()
				time.Sleep(outage)
				seed := w.member("seed", withoutSeeds)
				w.within(27*time.Second, "back", func() bool { return list([]*node{seed}, []*node{leaf}, cluster.Alive) })
			})
		})
	}
}

func TestLeafThatSavesPowerDialsForTenSecondsAfterItsLastHome(t *testing.T) {
	for _, uptime := range []time.Duration{49 * time.Second, 53 * time.Second, 57 * time.Second} {
		t.Run(uptime.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				home := w.member("home")
				leaf := w.leaf("leaf", savePower)
				time.Sleep(uptime)
				home.process.Kill()
				time.Sleep(7 * time.Second)
				w.hosts = 0 // reuse the address
				w.dir = t.TempDir()
				home = w.member("home", withoutSeeds)
				w.within(3*time.Second, "back", func() bool { return list([]*node{home}, []*node{leaf}, cluster.Alive) })
			})
		})
	}
}

func TestPowerSavingLeafRedialsWhenItsCertificateChanges(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var id *identity.Identity
		home := w.member("home")
		leaf := w.leaf("leaf", savePower, func(cfg *parley.Config) { id = cfg.Cluster.Security.Identity })
		home.process.Kill()
		time.Sleep(99 * time.Second) // just after an attempt
		w.hosts = 0                  // reuse the address
		w.dir = t.TempDir()
		home = w.member("home", withoutSeeds)
		_, err := w.authority.Issue(id.Dir(), "leaf", w.certificate)
		must(t, err)
		_, err = id.Reload()
		must(t, err)
		w.within(2*time.Second, "back", func() bool { return list([]*node{home}, []*node{leaf}, cluster.Alive) })
	})
}

// separatedNeighbors returns two leaves at a site without an uplink, at the moment when b reconnects after the given
// absence.
func (w *world) separatedNeighbors(absence time.Duration, changesOfA ...func(*parley.Config)) (a, b *node) {
	w.office = w.net.AddSite(netip.MustParseAddr("203.0.113.1"), simnet.NATDrops)
	w.member("home")
	a, b = w.leaf("a", changesOfA...), w.leaf("b")
	w.settle()
	w.office.SetUplink(simnet.Fault{Cut: true})
	time.Sleep(70 * time.Second)
	heal := w.cut(b)
	time.Sleep(absence)
	heal()
	return a, b
}

func TestLeafWithoutAHomeFindsANeighbourThatWasLongAway(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a, b := w.separatedNeighbors(400 * time.Second)
		w.within(8*time.Second, "they list each other", func() bool { return list([]*node{a, b}, []*node{a, b}, cluster.Alive) })
		must(t, a.Mail.Send(t.Context(), "b", "hello", nil))
	})
}

func TestPowerSavingLeafListsANeighborThatContactsIt(t *testing.T) {
	for _, absence := range []time.Duration{96 * time.Second, 108 * time.Second} {
		t.Run(absence.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a, b := w.separatedNeighbors(absence, savePower)
				w.until("a message arrives", func() bool { return b.Mail.Send(t.Context(), "a", "hello", nil) == nil })
				w.within(6*time.Second, "its sender is listed", func() bool { return list([]*node{a}, []*node{b}, cluster.Alive) })
				must(t, a.Mail.Send(t.Context(), "b", "hello", nil))
			})
		})
	}
}
