//go:build integration && unix

package processes

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/history"
)

// One of three nodes handles far less than it is sent. The sender's queue fills but stays bounded, calls block or
// report an error, and the third node is unaffected.
func TestSlowReceiver(t *testing.T) {
	t.Parallel()
	d := testwait.Duration(time.Second)
	w := newScenario(t, 3, func(w *scenario) {
		w.change = func(cfg *workerConfig) {
			switch cfg.Name {
			case "node1":
				cfg.Flood = "node3"
			case "node3":
				cfg.Slow = 10 * time.Millisecond
			}
		}
	})
	one := w.all[0]
	time.Sleep(d / 3)
	one.command("flood")
	before := one.waitUsage(1)
	time.Sleep(d)
	one.Until("the queue is full for a while", func() bool {
		one.mu.Lock()
		defer one.mu.Unlock()
		return one.queued >= 3
	})
	one.command("usage")
	during := one.waitUsage(2)
	w.check(history.Floor{
		Handled: 100, OK: 50, Checked: map[history.Promise]int{history.Bounded: 3, history.Order: 10},
	})
	t.Logf("calls to the third node: median %v and 99%% within %v before, %v and %v while the queue was full; memory %.1f and %.1f MiB",
		before.p50, before.p99, during.p50, during.p99, float64(before.resident)/(1<<20), float64(during.resident)/(1<<20))
	if testwait.Timed() && during.p50 > 2*before.p50 {
		t.Errorf("the median latency to the healthy node rose from %v to %v, want at most double", before.p50, during.p50)
	}
	// The race detector and a starved collector inflate memory. The queue's bytes are checked in any case.
	if grown := during.resident - before.resident; testwait.Timed() && grown > 32<<20 {
		t.Errorf("the sender's memory grew by %d bytes, want at most 32 MiB", grown)
	}
}
