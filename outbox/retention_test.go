package outbox

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestExpiryOfAResultKeepsNewerResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newNetwork(), forJobs
		cfg.KeepResults = time.Hour
		o := w.node("node1").open(t, t.TempDir(), cfg)
		w.node("node2").inbox(t, "", echo)
		older := put(t, o, "node2", "older", Options{Result: true})
		time.Sleep(30 * time.Minute)
		newer := put(t, o, "node2", "newer", Options{Result: true})

		time.Sleep(45 * time.Minute)
		wantJob(t, o, older, forgotten)
		wantJob(t, o, newer, JobDone)

		time.Sleep(30 * time.Minute)
		wantJob(t, o, newer, forgotten)
	})
}
