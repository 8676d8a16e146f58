package redial

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

func addr(number int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(number >> 8), byte(number)}), 7946)
}

// departed returns count members that departed an hour ago, from address 1 on.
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

func TestClusterWideRateIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, nodes := range []int{10, 100, 1000} {
			for _, count := range []int{1, 500} {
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
			targets := departed(500, failed)
			seed, restarting := addr(1), addr(2)
			targets[seed] = Target{Addr: seed, Seed: true, Failed: failed, Since: time.Now().Add(-2 * time.Hour)}
			targets[restarting] = Target{Addr: restarting, Since: time.Now()}
			if dials, _ := play(targets, 3, time.Minute, Unreachable); dials[seed] < 2 || dials[restarting] != 12 {
				t.Errorf("failed %v: in one minute, %d dials of the seed and %d of the restarting member", failed, dials[seed], dials[restarting])
			}
		}
	})
}

func TestAddressesThatAnswerAreDialedLessOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for outcome, most := range map[Outcome]int{Rejected: 12, Joined: 16} {
			if _, total := play(departed(1, false), 3, time.Hour, outcome); total == 0 || total > most {
				t.Errorf("outcome %d: %d dials in an hour, want 1 to %d", outcome, total, most)
			}
		}
		if _, total := play(departed(1, true), 3, time.Hour, Rejected); total < 60 || total > 100 {
			t.Errorf("%d dials in an hour at the address of a failed member, want one every 40 s", total)
		}
	})
}

func TestNewDepartureResetsAnAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Set
		s.Update(departed(1, false))
		s.Record(addr(1), Joined, nil)
		time.Sleep(time.Second)
		s.Update(map[netip.AddrPort]Target{addr(1): {Addr: addr(1), Since: time.Now()}})
		if round := s.Next(Cluster{Nodes: 2, Interval: time.Minute}); len(round.Dial) != 1 || !round.Restarting {
			t.Errorf("got %+v", round)
		}
	})
}
