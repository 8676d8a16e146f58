package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// A fleetSite has three servers and their leaves.
type fleetSite struct {
	*guardSite
	servers, leaves []*Node
}

func withFleetSite(t *testing.T, server option, test func(*testing.T, *fleetSite)) {
	simulated(t, func(t *testing.T) {
		s := &fleetSite{guardSite: &guardSite{t: t, testPKI: newPKI(t)}}
		s.home1 = s.start("s1", server)
		s.servers = []*Node{s.home1, s.join("s2", server), s.join("s3", server)}
		time.Sleep(5 * time.Second)
		test(t, s)
	})
}

func (s *fleetSite) addLeaves(count int) {
	s.t.Helper()
	for range count {
		s.leaves = append(s.leaves, s.join(fmt.Sprint("leaf", len(s.leaves)), forcedLeaf))
		time.Sleep(time.Second)
	}
}

// watchHomes fails the test if any leaf has fewer than least homes at any time during d.
func (s *fleetSite) watchHomes(least int, d time.Duration) {
	s.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		for _, leaf := range s.leaves {
			if homes := leaf.Reach().Homes; len(homes) < least {
				s.t.Fatalf("%s has the homes %v, want at least %d", leaf.name, homes, least)
			}
		}
	}
}

func (s *fleetSite) loads() (loads []int) {
	for _, server := range s.servers {
		loads = append(loads, server.Reach().Guests)
	}
	return loads
}

func TestLeavesDoNotCountAsMembers(t *testing.T) {
	withFleetSite(t, func(c *Config) { c.MaxMembers = 4 }, func(t *testing.T, s *fleetSite) {
		s.addLeaves(4)
		s.join("fourth", takesLeaves(-1))
		for _, server := range s.servers {
			testwait.For(t, server.name+" lists all", func() bool { return server.Stats().Alive == 8 })
		}
	})
}

func TestFirstHomeDisplacesASecond(t *testing.T) {
	withFleetSite(t, takesLeaves(4), func(t *testing.T, s *fleetSite) {
		s.addLeaves(6)
		time.Sleep(10 * time.Second)
		for range 6 {
			s.addLeaves(1)
			s.watchHomes(1, 3*time.Second)
		}
		s.watchHomes(1, 20*time.Second)

		_, err := s.start("surplus", forcedLeaf).Join(t.Context(), s.home1.Addr())
		if err == nil || !strings.Contains(err.Error(), "its limit of 4 leaves") {
			t.Errorf("Join of a surplus leaf: got %v, want an error about the limit of 4 leaves", err)
		}
	})
}

func TestLeavesMoveToARestartedHome(t *testing.T) {
	withFleetSite(t, takesLeaves(0), func(t *testing.T, s *fleetSite) {
		const leaves = 24
		s.addLeaves(leaves)
		must(t, s.servers[2].Close())
		s.watchHomes(1, 20*time.Second)
		if loads := s.loads(); loads[0] != leaves || loads[1] != leaves {
			t.Fatalf("without s3: got loads %v, want %d on s1 and s2", loads, leaves)
		}
		s.servers[2] = s.join("s3")
		s.watchHomes(2, time.Minute)
		loads := s.loads()
		if slices.Max(loads)-slices.Min(loads) > 4+leaves/10 || loads[0]+loads[1]+loads[2] != 2*leaves {
			t.Errorf("a minute after s3 returned: got loads %v, want them balanced and two homes per leaf", loads)
		}
	})
}

func TestHomesBackOffFromAMemberThatTakesNoLeaves(t *testing.T) {
	withFleetSite(t, takesLeaves(0), func(t *testing.T, s *fleetSite) {
		s.addLeaves(24)
		worker := s.join("worker", takesLeaves(-1))
		time.Sleep(5 * time.Minute)
		if refused := worker.Stats().Leaves.Refused; refused == 0 || refused > 24 {
			t.Errorf("the worker refused %d leaves, want 1 to 24", refused)
		}
		s.watchHomes(2, time.Second)
	})
}

func TestLeavesOfALargeHomeSpreadTheirRedials(t *testing.T) {
	withFleetSite(t, takesLeaves(0), func(t *testing.T, s *fleetSite) {
		const window = 20 * time.Second
		s.addLeaves(24)
		time.Sleep(30 * time.Second)
		lost := s.servers[2]
		lost.roster.RLock()
		for _, leaf := range lost.conns.Leaves {
			leaf.Send(wire.FrameRedialWindow, wire.RedialWindow(window)) // as a home with 10,000 leaves does
		}
		lost.roster.RUnlock()
		time.Sleep(time.Second)
		orphans := lost.Reach().Guests
		must(t, lost.Close())
		waiting := func() int {
			loads := s.loads()
			return 2*len(s.leaves) - loads[0] - loads[1]
		}
		time.Sleep(window / 10)
		if waiting() < orphans/3 {
			t.Errorf("%d of %d leaves still wait after a tenth of the window, want at least a third", waiting(), orphans)
		}
		time.Sleep(window)
		if waiting() > 0 {
			t.Errorf("%d leaves still have one home after the window, want 0", waiting())
		}
	})
}
