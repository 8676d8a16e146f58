package main

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/bench/internal/figures"
)

func TestResultOfRounds(t *testing.T) {
	got := result{}.withRound([]record{
		{finished: 40 * ms},
		{finished: 50 * ms},
		{scheduled: 100 * ms, sent: 130 * ms, finished: 170 * ms}, // latency includes the send lag
		{finished: deadline + ms},                                 // a late reply is a failure
		{err: &parley.Error{Outcome: parley.NotDelivered}},
		{err: &parley.Error{Outcome: parley.Unknown}},
		{err: context.Canceled},
		{err: context.DeadlineExceeded},
	}, time.Second).withRound(nil, time.Second)
	want := result{
		goodput: figures.Series{1, 0}, p50: figures.Series{50}, p99: figures.Series{70},
		failed: figures.Series{62.5}, notDelivered: figures.Series{20}, sendLag: figures.Series{30},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
