//go:build integration

package restart

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func TestRetriesDoNotMergeClusters(t *testing.T) {
	stops := map[string]func(*machine){"leave": (*machine).leave, "kill": (*machine).kill}
	for how, stop := range stops {
		for disk, options := range map[string][]option{"data": {withDataDir}, "nodata": nil} {
			t.Run("moved/"+how+"/"+disk, func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					all := w.cluster(4, options...)
					other := w.run("other")
					for _, m := range all[2:] {
						stop(m)
						time.Sleep(10 * time.Second)
						m.cfg.RetryJoin, m.join = nil, []string{other.addr.String()}
						m.start()
					}
					time.Sleep(3 * time.Minute)
					other.leave() // a moved node is now the oldest of its cluster
					time.Sleep(20 * time.Second)
					other.start()
					time.Sleep(time.Minute)
					all[1].leave() // its stored peers must not lead it into the other cluster either
					all[1].start()
					time.Sleep(time.Minute)
					w.awaitUnited(0, all[:2]...)
					w.awaitUnited(0, other, all[2], all[3])
					if missing := other.missing() + all[2].missing() + all[3].missing(); missing != "" {
						t.Errorf("the other cluster misses %q", missing)
					}
				})
			})
			t.Run("movedseed/"+how+"/"+disk, func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					all := w.cluster(3, options...)
					other := w.run("other")
					stop(all[0])
					time.Sleep(10 * time.Second)
					all[0].join = []string{other.addr.String()}
					all[0].start()
					time.Sleep(3 * time.Minute)
					w.awaitUnited(0, all[1:]...)
					w.awaitUnited(0, other, all[0])
					if seed := all[1].Seeds()[0]; !seed.Dead || !strings.Contains(seed.Err.Error(), "another cluster") {
						t.Errorf("got seed %+v, want it dead because it is in another cluster", seed)
					}
					all[0].leave()
					other.leave()
					w.awaitUnited(time.Minute, w.run("newseed", at(all[0].addr)), all[1], all[2])
				})
			})
			t.Run("stranger/"+how+"/"+disk, func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					all := w.cluster(2, options...)
					stop(all[1])
					time.Sleep(10 * time.Second) // wait for failure detection; until then memberlist itself exchanges state with that address
					stranger := w.run("stranger", at(all[1].addr))
					time.Sleep(time.Minute)
					all[0].leave()
					all[0].start()
					time.Sleep(2 * time.Minute)
					w.awaitUnited(0, stranger)
					w.awaitUnited(0, all[0])
				})
			})
		}
	}
}

func TestClustersWithTheSameNamesStayApart(t *testing.T) {
	for _, name := range []string{"n3", "n7"} {
		simulate(t, func(t *testing.T, w *world) {
			a, b := w.cluster(3), w.cluster(2)
			a[2].leave()
			time.Sleep(10 * time.Second)
			b = append(b, w.run(name, at(a[2].addr), joining(b[0])))
			time.Sleep(3 * time.Minute)
			w.awaitUnited(0, a[:2]...)
			w.awaitUnited(0, b...)
		})
	}
}

func TestRebuiltServerIsNotMistakenForAnotherCluster(t *testing.T) {
	for _, options := range [][]option{nil, {withDataDir}} {
		simulate(t, func(t *testing.T, w *world) {
			with := func(o option) []option { return append(slices.Clone(options), o) }
			first := w.run("first", options...)
			second := w.run("second", with(retrying(first))...)
			third := w.run("third", with(retrying(second))...)
			w.awaitUnited(15*time.Second, first, second, third)
			time.Sleep(3 * time.Second)
			first.leave()
			second.leave()
			time.Sleep(10 * time.Second)
			rebuilt := w.run("rebuilt", with(at(first.addr))...)
			second.start()
			w.awaitUnited(15*time.Second, rebuilt, second, third)
		})
	}
}

func TestSeedsThatRestartAndGrowAreNoOtherCluster(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		first, second := w.newMachine("n1"), w.newMachine("n2")
		seeds := []*machine{first, second}
		for _, m := range seeds {
			retrying(first)(m)
			retrying(second)(m)
			m.start()
		}
		third := w.run("n3", retrying(first), retrying(second))
		heal := w.partition(third)
		time.Sleep(time.Minute)
		for _, m := range seeds {
			m.kill()
		}
		for _, m := range seeds {
			m.start()
		}
		fourth := w.run("n4", retrying(first), retrying(second))
		time.Sleep(time.Minute)
		heal()
		w.awaitUnited(15*time.Second, first, second, third, fourth)
	})
}
