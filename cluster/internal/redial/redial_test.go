package redial

import (
	"math"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func addr(number int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(number >> 8), byte(number)}), 7946)
}

// departed returns count members that departed an hour ago, with addresses numbered from 1.
func departed(count int, failed bool) map[netip.AddrPort]Target {
	targets := make(map[netip.AddrPort]Target)
	for i := 1; i <= count; i++ {
		targets[addr(i)] = Target{Addr: addr(i), Failed: failed, Since: time.Now().Add(-time.Hour)}
	}
	return targets
}

// play runs a round every five seconds, and counts the dials of each address.
func play(targets map[netip.AddrPort]Target, nodes int, span time.Duration, outcome Outcome) (dials map[netip.AddrPort]int, total int) {
	var s Set
	s.Update(targets)
	dials = make(map[netip.AddrPort]int)
	for end := time.Now().Add(span); time.Now().Before(end); time.Sleep(5 * time.Second) {
		for _, target := range s.Next(Cluster{Nodes: nodes, Interval: 10 * time.Second}).Dial {
			s.Record(target.Addr, outcome, nil)
			dials[target.Addr]++
			total++
		}
	}
	return dials, total
}

func TestRoutineRateOfTheClusterIsConstant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, nodes := range []int{10, 100, 1000} {
			for _, count := range []int{1, 30} {
				const minutes = 100
				_, total := play(departed(count, false), nodes, minutes*time.Minute, Unreachable)
				if rate := total * nodes / minutes; rate < 40 || rate > 80 {
					t.Errorf("%d nodes dial %d members that left %d times a minute, want about 60", nodes, count, rate)
				}
			}
		}
	})
}

func TestSeedsAndRestartsDoNotWaitBehindOldDepartures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, failed := range []bool{false, true} {
			targets := departed(200, failed)
			seed, restarting := addr(1), addr(2)
			targets[seed] = Target{Addr: seed, Seed: true, Failed: failed, Since: time.Now().Add(-2 * time.Hour)}
			targets[restarting] = Target{Addr: restarting, Since: time.Now()}
			if dials, _ := play(targets, 3, time.Minute, Unreachable); dials[seed] < 2 || dials[restarting] != 12 {
				t.Errorf("failed %v: got %d dials of the seed and %d of the restarting member in one minute, want at least 2 and 12", failed, dials[seed], dials[restarting])
			}
		}
	})
}

func change(targets map[netip.AddrPort]Target, apply func(*Target)) map[netip.AddrPort]Target {
	for addr, target := range targets {
		apply(&target)
		targets[addr] = target
	}
	return targets
}

func makeUrgent(t *Target) { t.Urgent = true }
func makeRecent(t *Target) { t.Since = time.Now() }

func TestDialsPerRoundGrowNeitherWithTheClusterNorWithTheTargets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			name    string
			targets map[netip.AddrPort]Target
			nodes   int
			mean    float64 // dials of the whole cluster in a round
			most    int     // dials of one node in a round
		}{
			{"urgent", change(departed(10, false), makeUrgent), 20, 8 * 20, 8},
			{"recent", change(departed(1, false), makeRecent), 10, 5, 1},
			{"recent", change(departed(10, false), makeRecent), 1, 8, 8},
			{"recent", change(departed(10, false), makeRecent), 5, 3 * 5, 3},
			{"failed", departed(10, true), 1, 3, 3},
			{"failed", departed(10, true), 6, 3 * 3, 3},
		} {
			var s Set
			s.Update(c.targets)
			const rounds = 3000 // the tolerance is over six standard deviations
			total, most := 0, 0
			for range rounds {
				dials := len(s.Next(Cluster{Nodes: c.nodes, Interval: time.Minute}).Dial)
				total, most = total+dials, max(most, dials)
			}
			if mean := float64(total*c.nodes) / rounds; math.Abs(mean-c.mean) > c.mean/8 || most != c.most {
				t.Errorf("%s, %d nodes: got %.1f dials, up to %d per node; want %v and %d", c.name, c.nodes, mean, most, c.mean, c.most)
			}
		}
	})
}

func TestNodesOfALargeClusterHaveASmallerBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Set
		s.Update(change(departed(300, false), makeRecent))
		for nodes, want := range map[int]int{99: 3, 100: 2, 200: 1, 300: 1} {
			most := 0
			for range 10 {
				most = max(most, len(s.Next(Cluster{Nodes: nodes, Interval: time.Minute}).Dial))
			}
			if most != want {
				t.Errorf("%d nodes: got up to %d dials in a round, want %d", nodes, most, want)
			}
		}
	})
}

// numbersOf returns the numbers that addr was called with.
func numbersOf(targets []Target) (numbers []int) {
	for _, target := range targets {
		numbers = append(numbers, int(target.Addr.Addr().As4()[3]))
	}
	return numbers
}

func TestTwoSeedsGoFirstAndTheOtherTargetsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		targets := make(map[netip.AddrPort]Target)
		for i := 1; i <= 6; i++ { // the first target is the most recently missing
			targets[addr(i)] = Target{Addr: addr(i), Seed: i > 3, Since: time.Now().Add(-time.Duration(i) * time.Second)}
		}
		var s Set
		s.Update(targets)
		for _, want := range [][]int{{4, 5, 1}, {6, 4, 2}, {5, 6, 3}} {
			dials := s.Next(Cluster{Nodes: 2, Interval: time.Minute}).Dial
			if got := numbersOf(dials); !slices.Equal(got, want) {
				t.Fatalf("got %v, want %v", got, want)
			}
			for _, target := range dials {
				time.Sleep(time.Millisecond)
				s.Record(target.Addr, Unreachable, nil)
			}
		}
	})
}

// routineDials runs count routine rounds, and returns their dials.
func routineDials(s *Set, nodes, count int) (dials []Target) {
	for range count + 1 { // the first round only chooses the phase
		round := s.Next(Cluster{Nodes: nodes, Interval: 10 * time.Second})
		dials = append(dials, round.Dial...)
		time.Sleep(round.IdleDelay)
	}
	return dials
}

func TestSeedsGetEveryOtherRoutineDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, nodes := range []int{10, 11} {
			var s Set
			s.Update(change(departed(20, false), func(t *Target) {
				t.Seed = t.Addr == addr(20)
				t.Since = t.Since.Add(-time.Duration(t.Addr.Addr().As4()[3]))
			}))
			got := numbersOf(routineDials(&s, nodes, 40))
			var others []int
			for turn, number := range got {
				if isSeed := number == 20; isSeed != (turn%2 == 0) || len(got) != 40 {
					t.Fatalf("%d nodes: got %v, want 40 dials that alternate between 20 and the others", nodes, got)
				}
				if number != 20 {
					others = append(others, number)
				}
			}
			// No result was recorded, so the same target remains first in the queue.
			if isShuffled := slices.Max(others) > 1; isShuffled != (nodes > 10) {
				t.Errorf("%d nodes: got %v, want a random order only above 10 nodes", nodes, others)
			}
		}
	})
}

func TestAddressThatKeepsAnsweringReachesTheLongestBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			target  Target
			outcome Outcome
			want    time.Duration
		}{
			{Target{}, Rejected, 10 * time.Minute},
			{Target{}, Joined, 10 * time.Minute},
			{Target{Seed: true}, Joined, 40 * time.Second},
			{Target{Seed: true}, Rejected, 40 * time.Second},
			{Target{Failed: true}, Rejected, 40 * time.Second},
		} {
			c.target.Addr, c.target.Since = addr(1), time.Now().Add(-time.Hour)
			var s Set
			s.Update(map[netip.AddrPort]Target{addr(1): c.target})
			for range 100 {
				s.Record(addr(1), c.outcome, nil)
			}
			start := time.Now()
			for len(s.Next(Cluster{Nodes: 2, Interval: 10 * time.Second}).Dial) == 0 && time.Since(start) < time.Hour {
				time.Sleep(time.Second)
			}
			if got := time.Since(start); got < c.want || got > c.want+10*time.Second {
				t.Errorf("%+v with outcome %d: dialed again after %v, want at the first routine dial after %v", c.target, c.outcome, got, c.want)
			}
		}
	})
}
