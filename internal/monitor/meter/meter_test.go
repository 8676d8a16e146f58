package meter

import (
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestHistogram(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h Histogram
		var seq uint64
		run := func(n int, d time.Duration) (timed int) {
			for range n {
				seq++
				s := h.Start(seq)
				if s.weight != 0 {
					timed++
				}
				time.Sleep(d)
				h.Stop(s)
			}
			return timed
		}
		if run(10, 0); h.Read() != (Reading{}) {
			t.Error("spans were timed before the first Read")
		}
		if timed := run(100_000, 0); timed > 1500 {
			t.Errorf("%d spans of a burst were timed, want at most 1500", timed)
		}
		if n := h.Read().Buckets[0]; math.Abs(float64(n)-100_000) > 1000 {
			t.Errorf("a burst of 100000 counts as %d", n)
		}
		run(3000, 5*time.Millisecond) // a bucket includes its upper bound
		h.Observe(time.Hour)
		h.Observe(-time.Hour)
		if r := h.Read(); r.Buckets[6] != 3000 || r.Buckets[len(Bounds)] != 1 || math.Abs(r.Seconds-3615) > 1e-6 {
			t.Errorf("slow traffic is not counted exactly: %+v", r)
		}
	})
}

func BenchmarkSpan(b *testing.B) {
	for _, state := range []string{"off", "on"} {
		b.Run(state, func(b *testing.B) {
			var h Histogram
			if state == "on" {
				h.Read()
			}
			for i := range b.N {
				h.Stop(h.Start(uint64(i)))
			}
		})
	}
}
