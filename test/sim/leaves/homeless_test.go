package leaves

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
)

func withoutSeeds(cfg *parley.Config) { cfg.Seeds = nil }

func TestRestingLeafDialsASeedThatItHasNeverMet(t *testing.T) {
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
				w.hosts = 0 // the same address again
				w.dir = t.TempDir()
				home = w.member("home", withoutSeeds)
				w.within(3*time.Second, "back", func() bool { return list([]*node{home}, []*node{leaf}, cluster.Alive) })
			})
		})
	}
}
