//go:build integration

package leaves

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestGroupCallsInALargeFleetAvoidAStalledMember(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		must(t, w.largeFleet().Enter("workers"))
		worker, _ := w.collector(0)
		must(t, worker.Enter("workers"))
		leaf := w.leaf("caller", device)
		call := func(topic string) (failures int) {
			for range 40 {
				ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
				if leaf.Mail.Send(ctx, "@workers", topic, []byte("job")) != nil {
					failures++
				}
				cancel()
				time.Sleep(100 * time.Millisecond)
			}
			return failures
		}
		call("before")
		dials := leaf.Mail.Stats().Dials
		go worker.process.Stall(4500 * time.Millisecond)
		if failures := call("during"); failures != 1 {
			t.Errorf("%d calls failed, want only the one that revealed the stall", failures)
		}
		if failures := call("after"); failures > 0 || !worker.has("after job") {
			t.Errorf("%d calls failed after the stall; want none, and some handled by the stalled member", failures)
		}
		if dials = leaf.Mail.Stats().Dials - dials; dials > 0 {
			t.Errorf("the stall has caused %d dials", dials)
		}
	})
}
