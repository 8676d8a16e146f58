//go:build integration

package chaos_test

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/test/tools/chaos"
)

func TestTimes(t *testing.T) {
	t.Parallel()
	var ts chaos.Times
	if d, n := ts.Quantile(0.5); d != 0 || n != 0 {
		t.Errorf("Quantile without samples = %v, %d; want 0, 0", d, n)
	}
	for i := range 1000 {
		ts.Add(time.Duration(1000 - i))
	}
	for q, want := range map[float64]time.Duration{0: 1, 0.5: 501, 0.99: 991, 1: 1000} {
		if d, n := ts.Quantile(q); d != want || n != 1000 {
			t.Errorf("Quantile(%v) = %v with %d samples, want %v with 1000", q, d, n, want)
		}
	}
}
