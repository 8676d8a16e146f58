package main

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"
)

// parseLoads parses a comma-separated list of multiples of capacity, and returns them in ascending order.
func parseLoads(list string) ([]float64, error) {
	var loads []float64
	for field := range strings.SplitSeq(list, ",") {
		load, err := strconv.ParseFloat(field, 64)
		if err != nil || !(load > 0 && load <= 100) {
			return nil, fmt.Errorf("%q is not a number above 0 and at most 100", field)
		}
		loads = append(loads, load)
	}
	slices.Sort(loads)
	return slices.Compact(loads), nil
}

// A schedule specifies when to send each call. All times are relative to the start of the warm-up.
type schedule struct {
	arrivals []time.Duration // in ascending order
	from, to time.Duration   // the measured interval
}

// newSchedule returns Poisson arrivals for a warm-up and a measured interval of the given duration.
func (svc service) newSchedule(load float64, duration time.Duration, seed uint64, round int) schedule {
	rng := rand.New(rand.NewPCG(seed, uint64(round)))
	s := schedule{from: svc.warmUp(load), to: svc.warmUp(load) + duration}
	// Given their number, the arrivals of a Poisson process are independent and uniformly distributed. Fixing
	// the number makes a short measurement offer exactly the stated load.
	fill := func(start, length time.Duration) {
		for range int(math.Round(load * svc.capacity * length.Seconds())) {
			s.arrivals = append(s.arrivals, start+time.Duration(rng.Int64N(int64(length))))
		}
	}
	fill(0, s.from)
	fill(s.from, duration)
	slices.Sort(s.arrivals)
	return s
}

// warmUp returns the time that queues need to reach their steady state. Above capacity, the wait in a FIFO queue
// grows by load-1 seconds per second, so a slight overload takes the longest to cause timeouts.
func (svc service) warmUp(load float64) time.Duration {
	const maxFillTime = 10 * time.Second
	if load <= 1 {
		return 2 * svc.deadline
	}
	return 2*svc.deadline + time.Duration(min(float64(svc.deadline)/(load-1), float64(maxFillTime)))
}
