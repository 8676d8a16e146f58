//go:build integration

package restart

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestFirstNodeRejoinsAfterAGracefulRestart(t *testing.T) {
	for _, size := range []int{3, 20} {
		simulate(t, func(t *testing.T, w *world) {
			all := []*machine{w.run("n1")}
			for i := 2; i <= size; i++ {
				all = append(all, w.run(fmt.Sprint("n", i), joining(all[0])))
			}
			w.awaitUnited(15*time.Second, all...)
			for pause, limit := range map[time.Duration]time.Duration{3 * time.Second: 15 * time.Second, 58 * time.Second: 15 * time.Second, 2 * time.Minute: time.Minute} {
				all[0].leave()
				time.Sleep(pause)
				all[0].start()
				w.awaitUnited(limit, all...)
			}
		})
	}
}

func TestMemberThatLeftIsFoundAfterItsEntryHasExpired(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		all := w.cluster(3)
		all[0].leave() // the only seed
		all[2].leave()
		time.Sleep(cluster.LeftRetention + 5*time.Minute)
		if left := all[1].listed(cluster.Left); left != nil {
			t.Fatalf("still listed: %v", left)
		}
		all[2].start()
		w.awaitUnited(time.Minute, all[1:]...)
	})
}

func TestClusterThatBootsInTwoGroupsReunites(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		var all []*machine
		for i := range 6 {
			all = append(all, w.newMachine(fmt.Sprint("n", i+1)))
		}
		w.invite(all...)
		for _, m := range all {
			m.start()
		}
		w.awaitUnited(15*time.Second, all...)
		time.Sleep(3 * time.Second)
		heal := w.partition(all[3:]...)
		for range 2 { // the second boot uses only what the first one stored
			for _, m := range all {
				m.kill()
			}
			for _, m := range all {
				m.start()
			}
			time.Sleep(2 * time.Minute)
			for i, m := range all {
				if want := []string{"n4 n5 n6", "n1 n2 n3"}[i/3]; m.missing() != want {
					t.Errorf("%s misses %q, want %q", m.Name(), m.missing(), want)
				}
			}
		}
		heal()
		w.awaitUnited(15*time.Second, all...)
	})
}

func TestSeedThatIsDownAtTheStartIsRetried(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		seed := w.newMachine("seed")
		a := w.run("a", withDataDir)
		b := w.run("b", withDataDir, joining(a))
		time.Sleep(3 * time.Second)
		b.leave()
		b.join = []string{seed.addr.String()}
		b.start() // joins through a, which it remembers
		if seeds := b.Seeds(); len(seeds) != 1 || !seeds[0].Dead {
			t.Errorf("got seeds %+v, want one dead seed", seeds)
		}
		time.Sleep(5 * time.Minute)
		seed.start()
		w.awaitUnited(time.Minute, seed, a, b)
		w.within(5*time.Second, "the seed works", func() bool { return b.Stats().DeadSeeds == 0 })
	})
}

func TestOnlyTheLossOfTheLastSeedNeedsAttention(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		first := w.run("first")
		second, third := w.run("second", joining(first)), w.run("third", joining(first))
		m := w.run("m", retrying(first), retrying(second), retrying(third))
		for _, step := range []struct {
			stop func()
			dead int
		}{{first.leave, 0}, {second.kill, 1}, {third.leave, 3}} {
			step.stop()
			time.Sleep(15 * time.Second)
			if dead := m.Stats().DeadSeeds; dead != step.dead {
				t.Errorf("%d dead seeds, want %d: %+v", dead, step.dead, m.Seeds())
			}
		}
	})
}

func TestLeafFindsItsClusterAfterDaysOffline(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		all := w.cluster(2, withFiles, withDataDir)
		leaf := w.run("leaf", withFiles, withDataDir, asLeaf, retrying(all[0]), func(m *machine) { m.cfg.SavePower = true })
		time.Sleep(3 * time.Second)
		for _, m := range all {
			m.kill()
		}
		time.Sleep(cluster.FailedRetention + time.Hour)
		must(t, os.RemoveAll(all[1].cfg.DataDir))
		all[1].start() // the seed stays down
		w.awaitUnited(time.Minute, all[1], leaf)
	})
}

func TestLeafIntroducesItsServers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		servers := w.cluster(4, withFiles)
		leaf := w.run("leaf", withFiles, asLeaf, retrying(servers[0]))
		time.Sleep(5 * time.Minute)
		for _, m := range servers {
			m.leave()
			m.cfg.RetryJoin = nil
		}
		for _, m := range servers { // only the leaf knows any addresses
			m.start()
		}
		w.awaitUnited(15*time.Second, append(servers, leaf)...)
	})
}

func TestLeafKeepsAHomeAtTheAddressOfAFailedMember(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		old := w.run("old", withFiles)
		leaf := w.run("leaf", withFiles, asLeaf, retrying(old))
		old.kill()
		replacement := w.run("new", withFiles, at(old.addr))
		w.awaitUnited(30*time.Second, leaf, replacement)
		time.Sleep(2 * time.Minute)
		if lost := strings.Count(w.log.String(), "lost its last home"); lost > 2 {
			t.Errorf("the leaf lost its home %d times, want at most 2", lost)
		}
	})
}

// A node behind a firewall loses its link at successive stages of its join.
func TestInterruptedJoinLeavesNoUnreachableMember(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		server := w.run("server", withFiles)
		for i := range 60 { // makes the member list span several TCP segments
			w.run(fmt.Sprint("leaf", i), withFiles, asLeaf, retrying(server))
		}
		partial := 0
		for limit := 5_000; limit < 45_000; limit += 5_000 {
			device := w.newMachine(fmt.Sprint("device", limit), withFiles, retrying(server))
			host := w.net.Start(device.addr.Addr()).Host()
			host.Firewall(nil)
			restoreRate := w.limitRate(device, 1_000_000)
			started := make(chan error, 1)
			go func() { started <- device.tryStart() }()
			for begun := time.Now(); host.Traffic().Received < limit && time.Since(begun) < 5*time.Second; {
				time.Sleep(time.Millisecond)
			}
			heal := w.partition(device)
			time.Sleep(time.Second)
			if known := strings.Count(w.log.String(), `"member joined" node=`+device.cfg.Name+" "); known > 0 && known < 61 {
				partial++
			}
			time.Sleep(5 * time.Second)
			heal()
			restoreRate()
			must(t, <-started)
			w.within(30*time.Second, "the device is a leaf", func() bool {
				member, _ := server.Member(device.Name())
				if member.Status == cluster.Alive && !member.Leaf {
					t.Fatalf("%s is listed as a member", device.Name())
				}
				return member.Status == cluster.Alive && slices.Contains(device.listed(cluster.Alive), "server")
			})
			device.leave()
		}
		if partial == 0 {
			t.Error("no join was interrupted within the member list")
		}
	})
}

func TestIdleTrafficAfterAScaleIn(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		all := w.cluster(3)
		traffic := func() (bytes int) {
			time.Sleep(2 * time.Minute)
			// The simulation does not count the segments of a refused dial.
			const refusedDial = 74 + 54
			total := func() int {
				traffic := all[1].process.Host().Traffic()
				return traffic.Sent + traffic.Received + refusedDial*int(all[1].Stats().RejoinAttempts)
			}
			before := total()
			time.Sleep(10 * time.Minute)
			return total() - before
		}
		idle := traffic()
		for i := range 300 {
			w.run(fmt.Sprint("worker", i), joining(all[0])).leave()
		}
		scaledIn := traffic()
		t.Logf("%d bytes in ten minutes, and %d after 300 nodes have left", idle, scaledIn)
		if scaledIn > idle*11/10 {
			t.Error("the idle traffic has grown by more than 10%")
		}
		if s := all[1].Stats(); s.Missing+s.DeadSeeds+s.Failed > 0 {
			t.Errorf("a scale-in looks like a fault: %+v", s)
		}
		for _, pause := range []time.Duration{5 * time.Minute, 30 * time.Second} {
			all[0].leave()
			time.Sleep(pause)
			all[0].start()
			w.awaitUnited(min(pause/2, time.Minute), all...)
		}
	})
}
