package part

import (
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// clockOf returns the clock of a cluster with the given number of members, and some leaves, which must not count.
func clockOf(members int) *Clock {
	rs := roster.Open(roster.Config{MaxMembers: members})
	for i := range members + 50 {
		name := fmt.Sprint("node", i)
		rs.StoreLocked(&roster.Record{Name: name, Key: roster.Key(name, 1), Leaf: i >= members, Status: roster.Alive})
	}
	return &Clock{Probe: time.Second, Exchange: 30 * time.Second, Roster: rs}
}

func wantDuration(t *testing.T, members int, got, want time.Duration) {
	t.Helper()
	if got.Round(time.Microsecond) != want {
		t.Errorf("%d members: got %v, want %v", members, got, want)
	}
}

func TestIntervalsGrowWithTheRootOfALargeClusterAndDoubleUnderOverload(t *testing.T) {
	for members, want := range map[int]time.Duration{1: time.Second, 100: time.Second, 400: 2 * time.Second, 900: 3 * time.Second} {
		c := clockOf(members)
		wantDuration(t, members, c.Scaled(time.Second), want)
		c.Overloaded.Store(true)
		wantDuration(t, members, c.Scaled(time.Second), 2*want)
	}
}

func TestProbeGraceGrowsByFourProbesPerTenfoldSize(t *testing.T) {
	for members, want := range map[int]time.Duration{1: 0, 10: 0, 100: 4 * time.Second, 1000: 8 * time.Second} {
		wantDuration(t, members, clockOf(members).ProbeGrace(), want)
	}
}

func TestExchangeIntervalGrowsWithEachDoublingBeyondASmallCluster(t *testing.T) {
	for members, intervals := range map[int]time.Duration{1: 1, 32: 1, 33: 2, 64: 2, 65: 3, 1000: 6} {
		wantDuration(t, members, clockOf(members).ExchangeInterval(), intervals*30*time.Second)
	}
}
