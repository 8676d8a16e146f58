package main

import (
	"errors"
	"sync"
	"time"
)

// quickCalls precede each trial, so that a peer that adapts to its handlers expects quick ones.
const quickCalls = 100

// headStart is the time that the earlier call of timeBehind has to reach its handler.
const headStart = time.Millisecond

// A trial makes calls of the given size and returns the time that it measures. It has one roundTrip for each
// concurrent call.
type trial func(calls []roundTrip, size int) (time.Duration, error)

// timeBurst measures how long it takes until concurrent calls whose handlers wait have all returned.
func timeBurst(calls []roundTrip, size int) (time.Duration, error) {
	errs := make([]error, len(calls))
	var all sync.WaitGroup
	start := time.Now()
	for i, call := range calls {
		all.Go(func() { errs[i] = ask(call, newRequest(size, shortWait)) })
	}
	all.Wait()
	return time.Since(start), errors.Join(errs...)
}

// timeBehind measures a quick call that starts while the handler of an earlier call waits.
func timeBehind(calls []roundTrip, size int) (time.Duration, error) {
	earlier := make(chan error, 1)
	go func() { earlier <- ask(calls[0], newRequest(size, longWait)) }()
	time.Sleep(headStart)
	start := time.Now()
	err := ask(calls[1], newRequest(size, noWait))
	elapsed := time.Since(start)
	return elapsed, errors.Join(err, <-earlier)
}

// sendTrials repeats a trial for the given time.
func sendTrials(to sender, t task, d time.Duration, measure trial) error {
	calls, err := newCallers(to, t.outstanding)
	if err != nil {
		return err
	}
	var samples []uint32
	start := time.Now()
	for time.Since(start) < d {
		for range quickCalls {
			if err := ask(calls[0], newRequest(t.size, noWait)); err != nil {
				return err
			}
		}
		elapsed, err := measure(calls, t.size)
		if err != nil {
			return err
		}
		samples = append(samples, uint32(min(elapsed, longestSample)))
	}
	sayDone(len(samples), time.Since(start), samples)
	return nil
}
