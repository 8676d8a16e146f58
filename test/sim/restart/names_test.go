//go:build integration

package restart

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// roles lists the options of the cluster, and the additional ones of a name's first and second node.
var roles = map[string]struct{ all, first, second []option }{
	"unsecured":        {},
	"members":          {all: []option{withFiles}},
	"leaves":           {[]option{withFiles}, []option{asLeaf}, []option{asLeaf}},
	"leaf then member": {all: []option{withFiles}, first: []option{asLeaf}},
	"member then leaf": {all: []option{withFiles}, second: []option{asLeaf}},
}

// withTwoOfOneName starts a cluster and the node db, and prepares a second machine with db's name and identity.
func withTwoOfOneName(t *testing.T, test func(t *testing.T, w *world, others []*machine, first, second *machine)) {
	for name, r := range roles {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				others := w.cluster(3, r.all...)
				first := w.run("db", slices.Concat(r.all, r.first, []option{retrying(others[0])})...)
				w.awaitUnited(5*time.Second, append(others, first)...)
				time.Sleep(3 * time.Second)
				second := w.newMachine("db", append(r.second, retrying(others[1]))...)
				second.identity = first.identity
				test(t, w, slices.Clip(others), first, second)
			})
		})
	}
}

// wantNoEventsAbout fails the test if a node reports any event about the name before the returned function is called.
func wantNoEventsAbout(t *testing.T, name string, nodes ...*machine) (end func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for _, m := range nodes {
		events, at := m.Events(ctx), m.Name()
		wg.Go(func() {
			for e := range events {
				if e.Member.Name == name {
					t.Errorf("%s reported %s about %s at %s", at, e.Type, name, e.Member.Addr)
				}
			}
		})
	}
	return func() { cancel(); wg.Wait() }
}

// wantOneOf checks that exactly one of the nodes is still running, and that the others list it.
func wantOneOf(w *world, others []*machine, nodes ...*machine) {
	w.t.Helper()
	running := slices.DeleteFunc(nodes, func(m *machine) bool { return m.Node == nil || errors.Is(m.Err(), cluster.ErrNameTaken) })
	if len(running) != 1 {
		w.t.Fatalf("%d nodes with the name are running, want 1", len(running))
	}
	w.awaitUnited(0, append(others, running...)...)
}

func TestNewcomerWithARunningNameStops(t *testing.T) {
	withTwoOfOneName(t, func(t *testing.T, w *world, others []*machine, first, second *machine) {
		defer wantNoEventsAbout(t, "db", append(others, first)...)()
		for _, seed := range []*machine{others[1], first} {
			second.cfg.RetryJoin = []string{seed.addr.String()}
			if err := second.tryStart(); !errors.Is(err, cluster.ErrNameTaken) || !strings.Contains(err.Error(), first.Addr()) {
				t.Fatalf("joining %s: got %v, want ErrNameTaken with the address of the first node", seed.Name(), err)
			}
			time.Sleep(time.Minute)
			w.awaitUnited(0, append(others, first)...)
		}
	})
}

func TestRefusedNewcomerIsToldOnceAndOnlyAboutItself(t *testing.T) {
	withTwoOfOneName(t, func(t *testing.T, w *world, _ []*machine, _, second *machine) {
		err := second.tryStart()
		if !errors.Is(err, cluster.ErrNameTaken) || strings.Contains(err.Error(), "restart") {
			t.Errorf("got %v, want ErrNameTaken without the advice to restart the other node", err)
		}
		if strings.Contains(w.log.String(), cluster.ErrNameTaken.Error()) {
			t.Error("the log repeats the error")
		}
	})
}

func TestNewcomerStopsWhenItsSeedAnswersLater(t *testing.T) {
	withTwoOfOneName(t, func(t *testing.T, w *world, others []*machine, first, second *machine) {
		defer wantNoEventsAbout(t, "db", others...)()
		heal := w.partition(second)
		second.start()
		heal()
		w.within(20*time.Second, "the second node stops", func() bool { return errors.Is(second.Err(), cluster.ErrNameTaken) })
		w.awaitUnited(0, append(others, first)...)
	})
}

func TestNewcomerStopsWhenTheClusterDialsIt(t *testing.T) {
	withTwoOfOneName(t, func(t *testing.T, w *world, others []*machine, first, second *machine) {
		if second.cfg.Leaf == cluster.LeafAlways {
			return // it accepts no join
		}
		defer wantNoEventsAbout(t, "db", others...)()
		second.cfg.RetryJoin = nil
		second.start()
		must(t, others[0].RetryJoin(second.addr.String()))
		time.Sleep(time.Minute)
		w.awaitUnited(0, append(others, first)...)
		if err := others[0].Seeds()[0].Err; err == nil || !errors.Is(second.Err(), cluster.ErrNameTaken) {
			t.Errorf("the seed's error is %v and the newcomer's %v, want an error and ErrNameTaken", err, second.Err())
		}
	})
}

func TestDuplicateThatFirstMeetsAFreshNodeStops(t *testing.T) {
	withTwoOfOneName(t, func(t *testing.T, w *world, others []*machine, first, second *machine) {
		for i := range 10 { // as under a supervisor, and more often than a node raises its epoch for one rival
			fresh := w.newMachine(fmt.Sprint("fresh", i))
			if first.identity != "" {
				withFiles(fresh)
			}
			fresh.start()
			second.cfg.RetryJoin = []string{fresh.addr.String()}
			if err := second.tryStart(); errors.Is(err, cluster.ErrNameTaken) {
				fresh.leave()
				continue // gossip for its predecessor has told it about the first node
			} else if err != nil {
				t.Fatal(err)
			}
			if i%2 == 0 {
				must(t, fresh.RetryJoin(others[0].addr.String()))
			} else {
				_, _ = second.Join(t.Context(), others[0].addr.String())
				must(t, fresh.RetryJoin(others[0].addr.String()))
			}
			w.within(5*time.Second, "one node stops", func() bool { return first.Err() != nil || second.Err() != nil })
			if err := second.Err(); !errors.Is(err, cluster.ErrNameTaken) || !strings.Contains(err.Error(), first.Addr()) {
				t.Fatalf("got the errors %v and %v, want only the second node to stop", first.Err(), err)
			}
			w.within(time.Second, "the members list the first node", func() bool {
				return !slices.ContainsFunc(others, func(m *machine) bool {
					listed, _ := m.Member("db")
					return listed.Status != cluster.Alive || listed.Instance != first.Instance()
				})
			})
			w.awaitUnited(15*time.Second, append(others, first, fresh)...)
			second.kill()
			fresh.leave()
		}
	})
}

func TestDuplicateBehindARandomBalancerStops(t *testing.T) {
	for run := range testwait.Size(24, 200) {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				options := [][]option{nil, {withFiles}}[run%2]
				all := w.cluster(2, options...)
				fresh, twin := w.newMachine("fresh", append(options, retryingBalancer)...), w.newMachine("n2", retryingBalancer)
				twin.identity = all[1].identity
				w.balanceRandomly(testwait.Rand(t.Name()), all[0], all[1], fresh, twin)
				w.net.Add(simnet.Fault{Latency: 5 * time.Millisecond, Hits: func(_, _ netip.Addr) bool { return true }})
				var wg sync.WaitGroup
				wg.Go(fresh.start)
				wg.Go(func() { _ = twin.tryStart() })
				wg.Wait()
				time.Sleep(2 * time.Minute)
				if err := all[1].Err(); err != nil {
					t.Fatalf("the original stopped: %v", err)
				}
				wantOneOf(w, []*machine{all[0], fresh}, all[1], twin)
			})
		})
	}
}

func TestReplacementIsListedWithinFiveSeconds(t *testing.T) {
	for how, stop := range map[string]func(w *world, first, second *machine){
		"killed":       func(_ *world, m, _ *machine) { m.kill() },
		"same address": func(_ *world, m, second *machine) { m.kill(); second.addr = m.addr },
		"no power":     func(_ *world, m, _ *machine) { m.process.Host().Power(false); m.kill() },
		"frozen":       func(_ *world, m, _ *machine) { go m.process.Stall(30 * time.Second) },
		"partitioned":  func(w *world, m, _ *machine) { time.AfterFunc(30*time.Second, w.partition(m)) },
	} {
		t.Run(how, func(t *testing.T) {
			withTwoOfOneName(t, func(t *testing.T, w *world, others []*machine, first, second *machine) {
				stop(w, first, second)
				synctest.Wait()
				begun := time.Now()
				second.start()
				w.awaitUnited(5*time.Second-time.Since(begun), append(others, second)...)
				if took := time.Since(begun); took > 5*time.Second {
					t.Errorf("the replacement was listed after %v", took)
				}
				time.Sleep(90 * time.Second) // the first node is back, if it still runs
				wantOneOf(w, others, first, second)
			})
		})
	}
}

func TestReplacedNodeFinishesShuttingDown(t *testing.T) {
	withTwoOfOneName(t, func(t *testing.T, w *world, others []*machine, first, second *machine) {
		friend.Of(first.Node).ReleaseName()
		second.start()
		w.awaitUnited(5*time.Second, append(others, second)...)
		time.Sleep(40 * time.Second)
		must(t, first.Err())
		first.leave()
		time.Sleep(10 * time.Second)
		w.awaitUnited(0, append(others, second)...)
		if log := w.log.String(); strings.Contains(log, "advice") || strings.Contains(log, "level=ERROR") {
			t.Error("a node logged an error or advice")
		}
	})
}

func TestOneOfTwoNodesRemainsAfterAPartition(t *testing.T) {
	withTwoOfOneName(t, func(t *testing.T, w *world, others []*machine, first, second *machine) {
		heal := w.partition(others[0], first)
		time.Sleep(time.Minute)
		second.start()
		time.Sleep(time.Minute)
		heal()
		time.Sleep(time.Minute)
		wantOneOf(w, others, first, second)
		if second.Err() != nil && first.cfg.Leaf != cluster.LeafAlways && second.cfg.Leaf != cluster.LeafAlways {
			t.Errorf("the replacement stopped: %v", second.Err())
		}
	})
}

func TestReplacementKeepsTheNameAfterItsOwnRestart(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		others := w.cluster(3)
		first := w.run("db", retrying(others[0]))
		w.awaitUnited(5*time.Second, append(others, first)...)
		heal := w.partition(first)
		time.Sleep(time.Minute)
		second := w.run("db", joining(others[0]))
		second.leave()
		second.start()
		time.Sleep(time.Minute)
		heal()
		w.within(time.Minute, "one node stops", func() bool { return first.Err() != nil || second.Err() != nil })
		if err := second.Err(); err != nil {
			t.Errorf("the replacement stopped: %v", err)
		}
	})
}

// A member that has just restarted presumes that its peers have failed, which does not free their names.
func TestDuplicateThatJoinsAnIsolatedRestartedMemberStops(t *testing.T) {
	for name, options := range map[string][]option{"unsecured": {withDataDir}, "secured": {withDataDir, withFiles}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				others := w.cluster(3, options...)
				first := w.run("db", append(options, retrying(others[1]))...)
				w.awaitUnited(5*time.Second, append(others, first)...)
				time.Sleep(time.Minute)
				second := w.newMachine("db", retrying(others[0]))
				second.identity = first.identity
				others[0].leave()
				heal := w.partition(others[0], second)
				others[0].start()
				time.Sleep(15 * time.Second)
				second.start()
				time.Sleep(time.Second)
				heal()
				w.within(2*time.Minute, "one node stops", func() bool { return first.Err() != nil || second.Err() != nil })
				if err := first.Err(); err != nil {
					t.Errorf("the original stopped: %v", err)
				}
			})
		})
	}
}

func TestOneOfTwoNewcomersThatDialEachOtherRemains(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		first, second := w.newMachine("db"), w.newMachine("db")
		first.start()
		time.Sleep(time.Second)
		second.start()
		w.net.Add(simnet.Fault{Latency: 50 * time.Millisecond, Hits: func(_, _ netip.Addr) bool { return true }})
		var wg sync.WaitGroup
		wg.Go(func() { _, _ = first.Join(t.Context(), second.Addr()) })
		wg.Go(func() { _, _ = second.Join(t.Context(), first.Addr()) })
		wg.Wait()
		time.Sleep(time.Minute)
		if first.Err() != nil || !errors.Is(second.Err(), cluster.ErrNameTaken) {
			t.Errorf("got the errors %v and %v, want only the second node to stop", first.Err(), second.Err())
		}
	})
}
