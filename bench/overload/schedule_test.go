package main

import (
	"math"
	"slices"
	"testing"
	"time"
)

func TestParseLoads(t *testing.T) {
	if got, err := parseLoads("3,0.5,3"); err != nil || !slices.Equal(got, []float64{0.5, 3}) {
		t.Errorf("parseLoads = %v, %v; want [0.5 3]", got, err)
	}
	for _, list := range []string{"", "1,", "0", "-1", "101", "NaN", "Inf", "3x"} {
		if _, err := parseLoads(list); err == nil {
			t.Errorf("parseLoads(%q) succeeded", list)
		}
	}
}

func TestScheduleIsPoisson(t *testing.T) {
	s := limitedGroup.newSchedule(10, 10*time.Second, 1, 0)
	first, _ := slices.BinarySearch(s.arrivals, s.from)
	measured := s.arrivals[first:]
	if len(measured) != 30_000 || slices.Max(measured) >= s.to {
		t.Fatalf("got %d arrivals until %v, want 30000 before %v", len(measured), slices.Max(measured), s.to)
	}
	var long float64
	for i := range len(measured) - 1 {
		if measured[i+1]-measured[i] > time.Second/3000 {
			long++
		}
	}
	if share := long / 30_000; math.Abs(share-1/math.E) > 0.01 {
		t.Errorf("%.3f of the gaps exceed the mean, want 1/e as in an exponential distribution", share)
	}
}

func TestScheduleIsSeeded(t *testing.T) {
	same := func(seed uint64, round int) bool {
		return slices.Equal(limitedGroup.newSchedule(1, time.Second, 1, 0).arrivals, limitedGroup.newSchedule(1, time.Second, seed, round).arrivals)
	}
	if !same(1, 0) || same(2, 0) || same(1, 1) {
		t.Error("schedules must be equal exactly if their seeds and rounds are")
	}
}

func TestWarmUpFillsTheQueue(t *testing.T) {
	for load, want := range map[float64]float64{0.5: 400, 1: 400, 1.0001: 10_400, 1.1: 2400, 3: 500} {
		if got := math.Round(milliseconds(limitedGroup.warmUp(load))); got != want {
			t.Errorf("warmUp(%v) = %v ms, want %v", load, got, want)
		}
	}
}
