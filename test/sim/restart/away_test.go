//go:build integration

package restart

import (
	"os"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func tagged(m *machine) { m.cfg.Tags = map[string]string{"role": "web"} }

// expects reports whether a broadcast to the tag would name the node as unreachable.
func (m *machine) expects(name string) bool { return friend.Of(m).Expected("role=web", 0)[name] != nil }

func TestRestartedNodeLearnsFailedMembersFromPeers(t *testing.T) {
	for setup, options := range map[string][]option{"open": {tagged}, "secured": {tagged, withFiles}} {
		t.Run(setup, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				all := w.cluster(4, options...)
				all[3].kill()
				time.Sleep(5 * time.Minute)
				failed, _ := all[0].Member("n4")

				all[1].leave()
				all[1].start()
				if member, _ := all[1].Member("n4"); !all[1].expects("n4") || member.Since.Sub(failed.Since).Abs() > time.Second {
					t.Errorf("after its join, the node lists %+v, want n4 failed since the original time", member)
				}

				all[0].leave()
				all[0].start() // it has no seed, so the others join it
				w.within(15*time.Second, "the first node knows", func() bool { return all[0].expects("n4") })

				all[3].start()
				w.awaitUnited(15*time.Second, all...)
			})
		})
	}
}

func TestSoleServerRemembersFailedLeaves(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		server := w.run("server", withFiles, withDataDir)
		leaves := make(map[string]*machine)
		for _, name := range []string{"asleep", "awake", "late", "gone"} {
			leaves[name] = w.run(name, withFiles, asLeaf, tagged, retrying(server))
		}
		leaves["asleep"].kill()
		leaves["gone"].leave()
		time.Sleep(time.Minute)
		server.kill()
		leaves["late"].kill()
		server.start()
		w.awaitUnited(15*time.Second, server, leaves["awake"])
		if failed := server.listed(cluster.Failed); !slices.Equal(failed, []string{"asleep", "late"}) || !server.expects("asleep") || server.missing() != "" {
			t.Errorf("got failed %v and missing %q, want asleep and late failed and nothing missing", failed, server.missing())
		}
		leaves["asleep"].start()
		w.awaitUnited(15*time.Second, server, leaves["awake"], leaves["asleep"])
	})
}

func TestScaleInWhileANodeIsDownIsNoFailure(t *testing.T) {
	for _, pause := range []time.Duration{time.Minute, cluster.LeftRetention + time.Minute} {
		simulate(t, func(t *testing.T, w *world) {
			all := w.cluster(3, withDataDir)
			all[1].kill()
			all[2].leave()
			time.Sleep(pause)
			heal := w.partition(all[1]) // its network comes up late
			all[1].start()
			if missing := all[1].missing(); missing != "n1 n3" {
				t.Errorf("while partitioned: got missing %q, want n1 and n3", missing)
			}
			heal()
			w.awaitUnited(15*time.Second, all[:2]...)
			w.within(5*time.Second, "nothing is missing", func() bool { return all[1].missing()+all[0].missing() == "" })
		})
	}
}

func TestNodeThatReachesNoKnownPeerMissesThem(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		all := w.cluster(2, withDataDir)
		first, second := all[0], all[1]
		first.leave()
		if missing := second.missing(); missing != "" {
			t.Errorf("after a scale-in: got missing %q, want none", missing)
		}
		restart := func() {
			second.leave()
			second.start()
			time.Sleep(5 * time.Second)
		}
		restart()
		if missing := second.Missing(); len(missing) != 1 || missing[0].Addr != first.addr || missing[0].Err == nil {
			t.Errorf("after a restart without its seed: got missing %+v, want the seed", missing)
		}
		_, err := second.Forget("n1")
		must(t, err)
		if restart(); second.missing() != "" {
			t.Errorf("after Forget: got missing %q, want none", second.missing())
		}
	})
}

func TestFirstNodeMissesNobodyAfterAScaleIn(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		all := w.cluster(3, withDataDir)
		for _, m := range slices.Backward(all) {
			m.leave()
		}
		all[0].start()
		time.Sleep(time.Minute)
		if missing := all[0].missing(); missing != "" {
			t.Errorf("got missing %q, want none", missing)
		}
	})
}

func (w *world) awaitNothingMissing(all ...*machine) {
	w.t.Helper()
	w.within(15*time.Second, "no member is missing", func() bool {
		return !slices.ContainsFunc(all, func(m *machine) bool { return m.missing() != "" })
	})
}

func TestLeaveOverridesAnOlderStoredList(t *testing.T) {
	for _, pause := range []time.Duration{time.Minute, 2 * time.Hour} {
		simulate(t, func(t *testing.T, w *world) {
			all := w.cluster(3, withDataDir)
			for _, m := range slices.Backward(all) {
				m.leave()
			}
			time.Sleep(pause)
			for range 2 { // only n1 saw n2 leave, and n3 must not persist its assumption that n2 failed
				all[2].kill()
				all[2].start()
				time.Sleep(2 * time.Second)
			}
			all[0].start()
			w.awaitUnited(15*time.Second, all[0], all[2])
			w.awaitNothingMissing(all[0], all[2])
		})
	}
}

func TestSiteThatBootsBeforeItsUplinkLearnsOfAScaleIn(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		all := w.cluster(4, withDataDir, withFiles)
		site := all[2:]
		for _, m := range site {
			m.kill()
		}
		all[1].leave()
		time.Sleep(cluster.LeftRetention + 5*time.Minute)
		heal := w.partition(all[0])
		for _, m := range site {
			m.start()
		}
		leaf := w.run("leaf", withFiles, asLeaf, retrying(site[0]))
		time.Sleep(20 * time.Second)
		heal()
		running := []*machine{all[0], site[0], site[1], leaf}
		w.awaitUnited(15*time.Second, running...)
		w.awaitNothingMissing(running...)
	})
}

func TestSeedWithAnEmptyDiskDoesNotHideMissingMembers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		all := w.cluster(3, withDataDir)
		for _, m := range all {
			m.kill()
		}
		must(t, os.RemoveAll(all[0].cfg.DataDir))
		all[0].start()
		time.Sleep(time.Second)
		all[1].start()
		time.Sleep(time.Minute)
		if missing := all[1].missing(); missing != "n3" {
			t.Errorf("got missing %q, want n3", missing)
		}
	})
}

func TestForgetSurvivesARestart(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		all := w.cluster(3, withDataDir)
		all[2].kill()
		time.Sleep(time.Minute)
		_, err := all[1].Forget("n3")
		must(t, err)
		all[1].leave()
		all[1].start()
		time.Sleep(10 * time.Second)
		if failed := all[1].listed(cluster.Failed); failed != nil || all[0].missing() != "n3" {
			t.Errorf("n2 lists %v as failed and n1 misses %q, want none and n3", failed, all[0].missing())
		}
		all[2].start()
		w.awaitUnited(15*time.Second, all...)
	})
}

func TestMemberThatNeverReturnsStaysMissingThroughRestarts(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		all := w.cluster(3, withDataDir)
		for _, m := range all {
			m.kill()
		}
		all[0].start()
		all[1].start()
		for _, m := range []*machine{all[1], all[0], all[1]} {
			time.Sleep(time.Minute)
			m.leave()
			m.start()
			time.Sleep(10 * time.Second)
			if all[0].missing() != "n3" || all[1].missing() != "n3" {
				t.Fatalf("after a restart of %s: got missing %q and %q, want n3 at both", m.Name(), all[0].missing(), all[1].missing())
			}
		}
	})
}

func TestScaledInSeedIsNotDeadAfterARestart(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		seeds := w.cluster(2, withFiles)
		member := w.run("member", withFiles, withDataDir, retrying(seeds[0]), retrying(seeds[1]))
		leaf := w.run("leaf", withFiles, withDataDir, asLeaf, retrying(seeds[0]), retrying(seeds[1]))
		time.Sleep(3 * time.Second)
		seeds[1].leave()
		restart := func(m *machine) {
			m.leave()
			m.start()
			time.Sleep(10 * time.Second)
			if m.Stats().DeadSeeds > 0 {
				t.Errorf("%s counts a dead seed: %+v", m.Name(), m.Seeds())
			}
		}
		time.Sleep(3 * time.Second)
		restart(leaf)
		leaf.leave()
		time.Sleep(cluster.LeftRetention + time.Minute)
		restart(member)
	})
}

func TestLeafThatWasOfflineDuringAScaleInMissesNobody(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		all := w.cluster(3, withFiles)
		leaf := w.run("leaf", withFiles, asLeaf, retrying(all[0]))
		time.Sleep(3 * time.Second)
		heal := w.partition(leaf)
		all[2].leave()
		all[1].kill()
		time.Sleep(cluster.LeftRetention + 2*time.Minute)
		heal()
		w.awaitUnited(time.Minute, all[0], leaf)
		w.within(15*time.Second, "the leaf misses only the member that crashed", func() bool { return leaf.missing() == "n2" })
	})
}
