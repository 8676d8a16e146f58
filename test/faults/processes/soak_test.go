//go:build integration && unix

package processes

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/history"
)

// Three nodes exchange acknowledged 1 KiB messages, 10,000 per second in a long run. No message may be lost, memory
// must grow by less than 20 MiB, and p99 latency must stay under 20 ms. PARLEY_TEST_DURATION selects a long run.
func TestSoak(t *testing.T) {
	testwait.LongOnly(t)
	const nodes = 3
	d, rate, long := time.Second, 1000, false
	if asked := testwait.Duration(0); asked > 0 {
		d, rate, long = asked, 10_000, true
	} else {
		t.Parallel() // a long run needs the whole machine
	}
	type followed struct {
		h   *history.History
		err error
	}
	checked := make(chan followed, 1)
	w := newScenario(t, nodes, func(w *scenario) {
		w.soak = time.Second * nodes * (nodes - 1) * soakers / time.Duration(rate)
		w.timeout = testwait.Limit / 2
		w.spawned = func() {
			go func() { // exits with the workers, at the latest during cleanup
				h, err := history.Follow(w.bounds, w.pipes...)
				checked <- followed{h, err}
			}()
		}
	})
	const samples = 20
	begun := time.Now()
	for i := range samples {
		time.Sleep(time.Until(begun.Add(d * time.Duration(i+1) / samples)))
		for _, m := range w.all {
			m.command("usage")
		}
	}
	w.finish()
	f := <-checked
	if f.err != nil {
		t.Fatal(f.err)
	}
	want := int(d.Seconds() * float64(rate))
	if !testwait.Timed() {
		want = nodes * (nodes - 1) // newScenario waited for one call per pair
	}
	report := f.h.Verify(t, history.Floor{
		Handled: want * 9 / 10, OK: want * 9 / 10, Checked: map[history.Promise]int{history.Answered: want * 9 / 10},
	})
	if tally := report.Tally; tally.OK != tally.Sent {
		t.Errorf("got %v, want every call to succeed", tally)
	}
	for _, m := range w.all {
		m.mu.Lock()
		all := m.usage
		m.mu.Unlock()
		warm, last := all[len(all)/10], all[len(all)-1]
		grown := last.resident - warm.resident
		t.Logf("%s: %d calls, median %v, 99%% within %v; resident %.1f MiB after a tenth of the time, and %+.1f MiB since",
			m.name, last.calls, last.p50, last.p99, float64(warm.resident)/(1<<20), float64(grown)/(1<<20))
		if long && grown >= 20<<20 {
			t.Errorf("%s grew by %d bytes, want less than 20 MiB", m.name, grown)
		}
		if testwait.Timed() && last.p99 >= 20*time.Millisecond {
			t.Errorf("%s: got p99 latency %v, want less than 20ms", m.name, last.p99)
		}
	}
}
