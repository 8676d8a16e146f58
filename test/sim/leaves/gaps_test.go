//go:build integration

package leaves

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// A site has two leaves whose homes are hub0 and hub1, and a member that accepts no leaves.
type site struct{ home, member, a, b *node }

func noHome(cfg *parley.Config) { cfg.Cluster.MaxLeaves = -1 }

func (w *world) site() site {
	s := site{home: w.members(2)[0], member: w.member("server", noHome), a: w.leaf("a"), b: w.leaf("b")}
	w.settle()
	return s
}

func (s site) pairs() [][2]*node {
	return [][2]*node{{s.a, s.member}, {s.member, s.a}, {s.a, s.b}, {s.b, s.a}}
}

func wantGaps(t *testing.T, pairs [][2]*node, event func(), limits ...time.Duration) {
	t.Helper()
	for i, gap := range longestGap(t, pairs, event) {
		limit := limits[min(i, len(limits)-1)]
		t.Logf("%s to %s: %v", pairs[i][0].Name(), pairs[i][1].Name(), gap)
		if gap > limit {
			t.Errorf("%s to %s: a gap of %v, want at most %v", pairs[i][0].Name(), pairs[i][1].Name(), gap, limit)
		}
	}
}

func wantNoFailureOf(t *testing.T, leaf string, viewers ...*node) {
	t.Helper()
	for _, n := range viewers {
		if strings.Contains(n.log.String(), `msg="member failed" node=`+n.Name()+" peer="+leaf+" ") {
			t.Errorf("%s has listed %s as failed", n.Name(), leaf)
		}
	}
}

const noGap = 200 * time.Millisecond

func TestHomeIsKilled(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		wantGaps(t, s.pairs(), s.home.process.Kill, noGap, noGap, time.Second)
		wantNoFailureOf(t, "a", s.member, s.b)
		if m, _ := s.b.Cluster.Member("a"); !slices.Equal(m.Homes, []string{"hub1"}) {
			t.Errorf("a has homes %v, want only hub1", m.Homes)
		}
	})
}

// The gap is longest if the home has just answered a heartbeat, so the test partitions it at several points of the
// heartbeat interval.
func TestHomeGoesSilent(t *testing.T) {
	testwait.LongOnly(t)
	for delay := time.Duration(0); delay < 2*time.Second; delay += 500 * time.Millisecond {
		simulate(t, func(t *testing.T, w *world) {
			s := w.site()
			time.Sleep(delay)
			cutHomeInUse := func() {
				way := friend.Of(s.a.Cluster).Router().Route("b")
				w.cut(w.named(way.Via))
			}
			wantGaps(t, s.pairs(), cutHomeInUse, noGap, noGap, 6*time.Second)
			wantNoFailureOf(t, "a", s.member, s.b)
		})
	}
}

func TestLeafReplacesBothLostHomes(t *testing.T) {
	for name, end := range map[string]func(*world, *node){
		"killed": func(_ *world, n *node) { n.process.Kill() },
		"silent": func(w *world, n *node) { w.cut(n) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.members(5)
				leaf := w.leaf("a")
				w.settle()
				homes := leaf.Cluster.Reach().Homes
				for _, home := range homes {
					end(w, w.named(home))
				}
				w.within(8*time.Second, "two other homes", func() bool {
					now := leaf.Cluster.Reach().Homes
					return len(now) == 2 && !slices.Contains(now, homes[0]) && !slices.Contains(now, homes[1])
				})
				must(t, w.named(leaf.Cluster.Reach().Homes[0]).Mail.Send(t.Context(), "a", "", nil))
			})
		})
	}
}

// A leaf must not keep waiting on its unresponsive former homes while another member is reachable.
func TestLeafFindsTheOneMemberThatAnswers(t *testing.T) {
	testwait.LongOnly(t)
	for i := range 3 {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				members := w.members(5)
				leaf := w.leaf("a")
				w.settle()
				var heals []func()
				for _, member := range members {
					if heal := w.cut(member); !slices.Contains(leaf.Cluster.Reach().Homes, member.Name()) {
						heals = append(heals, heal)
					}
				}
				time.Sleep(time.Minute)
				heals[i]()
				w.within(15*time.Second, "a home", func() bool { return len(leaf.Cluster.Reach().Homes) == 1 })
			})
		})
	}
}

func TestLeafMoves(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		to := w.newAddress(true)
		wantGaps(t, s.pairs(), func() { s.a.process.Move(to) }, 3*time.Second)
		wantNoFailureOf(t, "a", s.member, s.b)
		if m, _ := s.member.Cluster.Member("a"); m.Addr != to.String()+":7946" || s.a.Cluster.Reach().Moves != 1 {
			t.Errorf("listed at %s after %d moves, want the new address after 1", m.Addr, s.a.Cluster.Reach().Moves)
		}
	})
}

func TestLeafWakesElsewhere(t *testing.T) {
	testwait.LongOnly(t)
	for name, moves := range map[string]bool{"elsewhere": true, "in place": false} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				s := w.site()
				wantGaps(t, s.pairs(), func() {
					heal := w.cut(s.a)
					s.a.process.Stall(time.Minute + 300*time.Millisecond)
					if moves {
						s.a.process.Move(w.newAddress(true))
					}
					heal()
				}, 3*time.Second)
			})
		})
	}
}

func TestMemberMoves(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		pairs := [][2]*node{{s.home, s.member}, {s.member, s.home}, {s.a, s.member}, {s.member, s.a}}
		for range 2 {
			wantGaps(t, pairs, func() { s.member.process.Move(w.newAddress(false)) }, 3*time.Second)
		}
		time.Sleep(time.Minute)
		wantNoFailureOf(t, "server", s.home, s.a)
		if s.member.Cluster.Reach().Leaf {
			t.Error("the member became a leaf")
		}
		late := w.member("late")
		must(t, late.Mail.Send(t.Context(), "server", "", nil))
	})
}

func TestMemberWithoutIdentityMoves(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		open := func(cfg *parley.Config) { cfg.Cluster.Security = nil }
		a, b := w.member("a", open), w.member("b", open)
		w.member("c", open)
		wantGaps(t, [][2]*node{{a, b}, {b, a}}, func() { b.process.Move(w.newAddress(false)) }, 3*time.Second)
		wantNoFailureOf(t, "b", a)
	})
}

// A host may have its new address some seconds before its switch forwards anything.
func TestMemberMovesBeforeTheNetworkWorks(t *testing.T) {
	testwait.LongOnly(t)
	for name, change := range map[string]func(*parley.Config){
		"with identities": func(*parley.Config) {},
		"without":         func(cfg *parley.Config) { cfg.Cluster.Security = nil },
	} {
		for offline := 2 * time.Second; offline <= 5*time.Second; offline += time.Second {
			t.Run(name+"/"+offline.String(), func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					a, b, mover := w.member("a", change), w.member("b", change), w.member("mover", change)
					for _, name := range []string{"c", "d", "e"} {
						w.member(name, change)
					}
					w.settle()
					wantGaps(t, [][2]*node{{a, mover}, {b, mover}, {mover, a}}, func() {
						mover.process.Move(w.newAddress(false))
						heal := w.cut(mover)
						time.Sleep(offline)
						heal()
					}, 3*time.Second)
				})
			})
		}
	}
}

func TestHomeMoves(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		wantGaps(t, s.pairs(), func() { s.home.process.Move(w.newAddress(false)) }, noGap, noGap, 3*time.Second)
		if homes := s.a.Cluster.Reach().Homes; len(homes) != 2 {
			t.Errorf("got homes %v, want 2", homes)
		}
	})
}

func TestMemberMovesBehindNAT(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		to := w.newAddress(true)
		var open func()
		wantGaps(t, [][2]*node{{s.home, s.member}, {s.member, s.home}}, func() {
			s.member.process.Move(to)
			open = w.net.Firewall(to, nil)
		}, 3*time.Second)
		time.Sleep(time.Minute)
		must(t, s.a.Cluster.FetchServices(t.Context(), "server", ""))
		if m, _ := s.a.Cluster.Member("server"); !m.Leaf || m.Status != cluster.Alive {
			t.Errorf("listed as %+v, want a live leaf", m)
		}
		must(t, s.a.Mail.Send(t.Context(), "server", "", nil))
		open()
		w.until("it is a member again", func() bool { return !s.a.Cluster.IsLeaf("server") })
		time.Sleep(time.Minute)
		w.settle()
		wantNoFailureOf(t, "server", s.home, s.a)
		s.member.process.Kill()
		w.within(15*time.Second, "it has failed", func() bool { return list(w.running(), []*node{s.member}, cluster.Failed) })
	})
}

func TestSilentLeafFails(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		heal := w.cut(s.a)
		w.within(10*time.Second, "failed", func() bool { return list([]*node{s.home, s.member, s.b}, []*node{s.a}, cluster.Failed) })
		w.within(2*time.Second, "it lists the others as failed", func() bool { return list([]*node{s.a}, []*node{s.home, s.member, s.b}, cluster.Failed) })
		time.Sleep(2 * time.Minute)
		heal()
		w.within(3*time.Second, "back", func() bool { return list(w.nodes, w.nodes, cluster.Alive) })
	})
}

func TestSlowLeafIsNotDead(t *testing.T) {
	testwait.LongOnly(t)
	for name, link := range map[string]simnet.Fault{
		"thin":  {Rate: 250_000, Buffer: 2 * time.Second},
		"far":   {Latency: 300 * time.Millisecond},
		"lossy": {Loss: 0.05, Jitter: 200 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				link.Hits = func(a, b netip.Addr) bool { return isFar(a) && a.As4()[3] == 4 || isFar(b) && b.As4()[3] == 4 }
				w.net.Add(link)
				s := w.site()
				body := make([]byte, 900<<10)
				for _, pair := range append(s.pairs(), [2]*node{s.a, s.home}, [2]*node{s.home, s.a}) {
					must(t, pair[0].Mail.Send(t.Context(), pair[1].Name(), "large", body))
				}
				wantNoFailureOf(t, "a", s.member, s.b, s.home)
			})
		})
	}
}

func TestMoveDuringJoinKeepsNodeAMember(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.member("hub")
		n := w.prepare("mover", false)
		n.process.Move(w.newAddress(false)) // the node has not noticed the move when it requests the dial-back
		must(t, n.Join(t.Context()))
		if strings.Contains(n.log.String(), "is a leaf") {
			t.Error("the member became a leaf")
		}
	})
}

func TestLeafReplacesHomesLostWhileOffline(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(5)
		leaf := w.leaf("a")
		w.settle()
		homes, heal := leaf.Cluster.Reach().Homes, w.cut(leaf)
		for _, home := range homes {
			w.cut(w.named(home))
		}
		time.Sleep(time.Minute)
		heal()
		w.within(8*time.Second, "two other homes", func() bool { return len(leaf.Cluster.Reach().Homes) == 2 })
	})
}

// The second move interrupts the search for a first home.
func TestMemberMovesTwiceBehindNAT(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(2)
		laptop := w.member("laptop")
		w.settle()
		w.net.Firewall(laptop.first, nil)
		laptop.process.Move(w.newAddress(true))
		w.until("it is a leaf", func() bool { return laptop.Cluster.Reach().Leaf })
		laptop.process.Move(w.newAddress(true))
		w.within(10*time.Second, "it has homes", func() bool { return len(laptop.Cluster.Reach().Homes) == 2 })
	})
}

// Homes do not send forgotten nodes to a new leaf, so the leaf must learn of one that returns.
func TestForgottenNodeReturnsToNewLeaves(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hubs, sleeper := w.members(2), w.leaf("sleeper")
		w.settle()
		heal := w.cut(sleeper)
		w.until("it has failed", func() bool { return list(hubs, []*node{sleeper}, cluster.Failed) })
		for _, hub := range hubs {
			_, err := hub.Cluster.Forget("sleeper")
			must(t, err)
		}
		w.leaf("newcomer")
		time.Sleep(5 * time.Second)
		heal()
		w.within(10*time.Second, "all list all", func() bool { return list(w.nodes, w.nodes, cluster.Alive) })
	})
}

func TestLeafBecomesAMemberThoughItsSeedIsALeafNow(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		seed := w.member("seed", noHome)
		w.members(2)
		a := w.leaf("a")
		w.net.Firewall(seed.first, nil)
		seed.process.Move(w.newAddress(true))
		w.until("the seed is a leaf", func() bool { return a.listsAsLeaf("seed") })
		a.open()
		w.until("a is a member", func() bool { return !a.Cluster.Reach().Leaf })
	})
}

func TestLeafDoesNotRejoinADeadSeed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		before := len(s.a.log.String())
		s.home.process.Kill()
		_ = s.home.Close()
		time.Sleep(11 * time.Minute)
		if count := strings.Count(s.a.log.String()[before:], "rejoined"); count > 0 {
			t.Errorf("the leaf logged %d rejoins, want none", count)
		}
	})
}

func TestLeafWithoutAHomeReportsThatAsTheCause(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub, a := w.member("hub"), w.leaf("a")
		w.cut(a)
		w.until("it is alone", func() bool { return list([]*node{a}, []*node{hub}, cluster.Failed) })
		for _, target := range []string{"hub", "@workers"} {
			if err := a.Mail.Send(t.Context(), target, "", nil); err == nil || !strings.Contains(err.Error(), "has no home") {
				t.Errorf("%s: got %v, want an error that says the leaf has no home", target, err)
			}
		}
	})
}

func TestMemberBehindANewFirewallBecomesALeaf(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		w.net.Firewall(s.member.process.Addr(), nil)
		w.within(125*time.Second, "it is a leaf", func() bool { return s.a.listsAsLeaf("server") })
		w.settle()
		must(t, s.home.Mail.Send(t.Context(), "server", "", nil))
		must(t, s.a.Mail.Send(t.Context(), "server", "", nil))
	})
}

func TestErrorSaysThatALeafHasNotCalledBack(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		w.cut(s.a)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		err := s.member.Mail.Send(ctx, "a", "", nil)
		if err == nil || !strings.Contains(err.Error(), "has not called back") || !strings.Contains(err.Error(), "NOT DELIVERED") {
			t.Errorf("got %v, want NOT DELIVERED because the leaf has not called back", err)
		}
	})
}

// Leaves and members use different halves of the digest buckets, so the leaf's old record of b and its homes' record
// of b's departure are in different buckets.
func TestLeafLearnsThatAFormerLeafHasLeft(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		heal := w.cut(s.a)
		w.until("a is away", func() bool { return list([]*node{s.home}, []*node{s.a}, cluster.Failed) })
		s.b.open()
		w.until("b is a member", func() bool { return !s.home.Cluster.IsLeaf("b") })
		must(t, s.b.Cluster.Leave(t.Context()))
		heal()
		w.within(5*time.Second, "a lists b as left", func() bool { return list([]*node{s.a}, []*node{s.b}, cluster.Left) })
	})
}

// A home's rejection suggests other members, which may include the requester itself.
func TestMemberDoesNotAskItselfToBeItsHome(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.member("hub", noHome)
		server := w.member("server")
		w.settle()
		w.net.Firewall(server.first, nil)
		w.until("it warns", func() bool { return strings.Contains(server.log.String(), "no longer receives inbound traffic") })
		if !strings.Contains(server.log.String(), "hub: the node is configured not to accept leaves") {
			t.Error("the warning does not say why the hub rejected the leaf")
		}
	})
}

// The seed has no seeds configured, and no home remains to dial it back.
func TestSeedThatIsALeafCanBeJoinedAfterAllMembersHaveLeft(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		seed, other := w.member("seed"), w.member("other")
		w.settle()
		open := w.net.Firewall(seed.first, nil)
		w.until("the seed is a leaf", func() bool { return len(seed.Cluster.Reach().Homes) > 0 })
		must(t, other.Cluster.Leave(t.Context()))
		time.Sleep(time.Minute)
		if !seed.Cluster.Reach().Leaf {
			t.Error("the seed became a member although no node dialed it")
		}
		open()
		both := []*node{seed, w.member("other")}
		w.within(20*time.Second, "they list each other", func() bool { return list(both, both, cluster.Alive) })
		must(t, both[1].Mail.Send(t.Context(), "seed", "", nil))
	})
}

// A neighbor behind the same router can dial the leaf, but that does not prove that the seed can.
func TestLeafWaitsForItsSeedThoughANeighbourDialsIt(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub, a := w.member("hub"), w.leaf("a")
		must(t, hub.Cluster.Leave(t.Context()))
		a.open()
		w.prepare("neighbour", true, func(c *parley.Config) { c.Seeds = []string{a.Addr()} }).open()
		for range 20 {
			_, _ = w.named("neighbour").Cluster.Join(t.Context(), a.Addr()) // the leaf rejects the join
			time.Sleep(3 * time.Second)
		}
		if !a.Cluster.Reach().Leaf {
			t.Error("the leaf became a member")
		}
	})
}
