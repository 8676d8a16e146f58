//go:build integration

package leaves

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// A broken connection during the dial-back must not let the node join without checking its reachability.
func TestConnectionBreaksDuringTheFirstCheck(t *testing.T) {
	// At these delays the first seeds have been contacted, but not the last one.
	for delay := 110 * time.Millisecond; delay < 200*time.Millisecond; delay += 30 * time.Millisecond {
		simulate(t, func(t *testing.T, w *world) {
			hubs := w.members(4)
			laptop := w.prepare("laptop", true, func(cfg *parley.Config) {
				for _, hub := range hubs[1:] {
					cfg.Seeds = append(cfg.Seeds, hub.Addr())
				}
			})
			time.AfterFunc(delay, func() {
				const moreThanAreOpen = 100
				rnd := testwait.Rand(t.Name())
				for range moreThanAreOpen {
					w.net.Reset(rnd)
				}
			})
			must(t, laptop.Join(t.Context()))
			w.within(5*time.Second, "the laptop has a home", func() bool { return len(laptop.Cluster.Reach().Homes) > 0 })
			w.settle()
			must(t, hubs[0].Mail.Send(t.Context(), "laptop", "hello", nil))
		})
	}
}

// A seed on the same host skips the dial-back, so it answers before another seed's dial-back times out.
func TestLocalSeedDoesNotBypassReachabilityCheck(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub, sibling := w.member("hub"), w.member("sibling")
		w.settle()
		w.net.Firewall(sibling.first, func(port uint16, _ bool) bool { return port == 7946 })
		w.hosts-- // the next node gets the same address
		second := w.member("second", func(cfg *parley.Config) {
			cfg.Bind = "0.0.0.0:7947"
			cfg.Seeds = []string{hub.Addr(), sibling.Addr()}
		})
		w.within(5*time.Second, "it has a home", func() bool { return len(second.Cluster.Reach().Homes) > 0 })
		w.settle()
		must(t, hub.Mail.Send(t.Context(), "second", "hello", nil))
	})
}
