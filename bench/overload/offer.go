package main

import (
	"context"
	"slices"
	"sync"
	"time"
)

// A record describes one call. Its times are on the clock of the schedule.
type record struct {
	scheduled, sent, finished time.Duration
	err                       error
}

// offer sends every call at its scheduled time, and returns the calls that finished in the measured interval.
// Selecting by finish time gives a system no credit for draining its queue after the load has stopped.
func (svc service) offer(s schedule, call callFunc) []record {
	records := make([]record, len(s.arrivals))
	body := make([]byte, svc.requestSize)
	var calls sync.WaitGroup
	start := time.Now()
	for i, scheduled := range s.arrivals {
		time.Sleep(scheduled - time.Since(start))
		calls.Go(func() {
			ctx, cancel := context.WithDeadline(context.Background(), start.Add(scheduled+svc.deadline))
			defer cancel()
			sent := time.Since(start)
			_, err := call(ctx, body)
			records[i] = record{scheduled, sent, time.Since(start), err}
		})
	}
	calls.Wait()
	return slices.DeleteFunc(records, func(r record) bool { return r.finished < s.from || r.finished >= s.to })
}
