package main

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

const ms = time.Millisecond

func TestOfferDoesNotWaitForReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := schedule{arrivals: []time.Duration{0, 10 * ms, 20 * ms, 30 * ms}, from: 205 * ms, to: 225 * ms}
		got := limitedGroup.offer(s, func(ctx context.Context, _ []byte) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		want := []record{{10 * ms, 10 * ms, 210 * ms, context.DeadlineExceeded}, {20 * ms, 20 * ms, 220 * ms, context.DeadlineExceeded}}
		if !slices.Equal(got, want) {
			t.Errorf("offer = %v, want %v", got, want)
		}
	})
}

// Queueing theory predicts the goodput of a server that rejects calls while it is busy, which checks the
// schedule, the worker limit and the accounting together.
func TestGoodputMatchesErlangLossFormula(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		handle := grpcHandler(limitedGroup, 0, rejectIfBusy)
		calls := limitedGroup.offer(limitedGroup.newSchedule(1.0/replicas, time.Minute, 1, 0), func(ctx context.Context, _ []byte) ([]byte, error) {
			_, err := handle(nil, ctx, func(any) error { return nil }, nil)
			return nil, err
		})
		const want = 100 * (1 - 32.0/103) / replicas // four workers lose 32/103 of a load of four erlangs
		if got := (result{}).withRound(limitedGroup, calls, time.Minute).Goodput[0]; got < want-0.5 || got > want+0.5 {
			t.Errorf("goodput = %.1f%%, want %.1f%%", got, want)
		}
	})
}
