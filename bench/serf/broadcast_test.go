package main

import (
	"errors"
	"slices"
	"testing"
	"time"
)

func TestTallyCountsEachReceiverOnce(t *testing.T) {
	start, busy := time.Now(), errors.New("busy")
	s := schedule{count: 2, senders: 1}
	tally := newTally(s, 3)
	body := tally.call(0, start)
	tally.call(1, start)
	tally.returned(0, nil)
	tally.returned(1, busy)

	tally.receive(s.sender(0), body, start)
	tally.receive(0, body, start.Add(250*time.Millisecond))
	tally.receive(0, body, start.Add(time.Minute))
	tally.receive(2, newTally(s, 3).call(0, start), start) // a late message of another schedule
	if tally.complete() {
		t.Error("the tally is complete although node 2 lacks an accepted message")
	}
	tally.receive(2, body, start.Add(500*time.Millisecond))
	if !tally.complete() {
		t.Error("the tally is incomplete although only a refused message is missing")
	}
	want := outcome{delivered: 0.5, refused: 0.5, duplicates: 1, firstError: busy, median: 500, p99: 500, bytes: 300}
	if got := tally.outcome(600); got != want {
		t.Errorf("the outcome is %+v, want %+v", got, want)
	}
}

func TestRoundsWithoutDeliveriesHaveNoRatios(t *testing.T) {
	ours := outcomes{{refused: 1}, {delivered: 1, median: 0.25, p99: 2, bytes: 200}, {delivered: 1, median: 0.25, p99: 2, bytes: 200, truncated: true}}
	serf := outcomes{{delivered: 1, bytes: 100}, {delivered: 1, bytes: 400}, {delivered: 1, bytes: 800}}
	if got, want := ours.over(serf, bytesOf), []float64{0.5, 0.25}; !slices.Equal(got, want) {
		t.Errorf("the ratios are %v, want %v", got, want)
	}
	if got, want := ours.cells(), []string{"100% (worst 0%)", "0%", "0", "0.25", "2.0", "≥ 200"}; !slices.Equal(got, want) {
		t.Errorf("the cells are %q, want %q", got, want)
	}
	if got, want := ours[:1].cells(), []string{"0%", "100%", "0", "", "", ""}; !slices.Equal(got, want) {
		t.Errorf("without deliveries, the cells are %q, want %q", got, want)
	}
}

func TestPercentDoesNotHideRareEvents(t *testing.T) {
	for fraction, want := range map[float64]string{0: "0%", 0.000001: "0.01%", 0.175: "17.5%", 0.999999: "99.99%", 1: "100%"} {
		if got := percent(fraction); got != want {
			t.Errorf("percent(%v) is %q, want %q", fraction, got, want)
		}
	}
}
