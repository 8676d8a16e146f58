package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// The stated capacity must be reachable by shedding load, and only by shedding load.
func TestPoolNeedsLoadShedding(t *testing.T) {
	svc := rig.Choose(bottlenecks, "pool-1")[0]
	for _, c := range []struct {
		admitted    int
		least, most float64
	}{{admitted: 20, least: 99, most: 101}, {admitted: 10_000, most: 20}} {
		synctest.Test(t, func(t *testing.T) {
			handle, slots := svc.newHandler(0), make(chan struct{}, c.admitted)
			calls := svc.offer(svc.newSchedule(2, 10*time.Second, 1, 0), func(ctx context.Context, _ []byte) ([]byte, error) {
				if err := rejectIfBusy(ctx, slots); err != nil {
					return nil, err
				}
				defer func() { <-slots }()
				return handle(ctx)
			})
			if got := (result{}).withRound(svc, calls, 10*time.Second).Goodput[0]; got < c.least || got > c.most {
				t.Errorf("with %d calls admitted, goodput = %.1f%%, want %v%% to %v%%", c.admitted, got, c.least, c.most)
			}
		})
	}
}
