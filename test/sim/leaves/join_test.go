package leaves

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testwait"
)

// A seed whose connection breaks during the dial back looks like one of an earlier release, so the node joins
// first and has itself checked afterwards. The answer of another seed must not end that check.
func TestConnectionBreaksDuringTheFirstCheck(t *testing.T) {
	// The first seeds have been asked by then, and the last one has not.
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
