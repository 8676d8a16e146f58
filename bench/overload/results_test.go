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
	got := result{}.withRound(limitedGroup, []record{
		{finished: 40 * ms},
		{finished: 50 * ms},
		{scheduled: 100 * ms, sent: 130 * ms, finished: 170 * ms}, // latency includes the send lag
		{finished: limitedGroup.deadline + ms},                    // a late reply is a failure
		{err: &parley.Error{Outcome: parley.NotDelivered}},
		{err: &parley.Error{Outcome: parley.Unknown}},
		{err: context.Canceled},
		{err: context.DeadlineExceeded},
	}, time.Second).withRound(limitedGroup, nil, time.Second)
	want := result{
		Goodput: figures.Series{1, 0}, P50: figures.Series{50}, P99: figures.Series{70},
		Failed: figures.Series{62.5}, NotDelivered: figures.Series{20}, SendLag: figures.Series{30},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
