package outbox_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// A fault is a period in which a worker was down or partitioned.
type fault struct {
	worker      string
	from, until time.Time
}

// TestGroupHistory kills, stops and partitions workers and kills the sender, all under load.
func TestGroupHistory(t *testing.T) {
	seeds, steps := 1, 8
	if testwait.Long() {
		seeds, steps = 8, 24
	}
	for seed := range uint64(seeds) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) { runHistory(f, rand.New(rand.NewPCG(seed, 0)), steps, 1500) })
		})
		t.Run(fmt.Sprint("jobs ahead, seed ", seed), func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) {
				f.slowFront()
				runHistory(f, rand.New(rand.NewPCG(seed, 1)), steps, 45)
			})
		})
	}
}

func runHistory(f *farm, random *rand.Rand, steps, longestMillis int) {
	workers := make(map[string]*parley.Node)
	start := func(name string) {
		workers[name] = f.worker(name, 2, func(ctx context.Context, m unicast.Message) error {
			d, _ := time.ParseDuration(strings.Fields(string(m.Body))[1])
			return takes(d)(ctx, m)
		})
	}
	start("w0")
	start("w1")
	ids := make(map[string]outbox.ID)
	var faults []fault
	for step := range steps {
		for range 10 {
			once := random.IntN(3) == 0
			body := fmt.Sprintf("%d %dms once=%v", len(ids), random.IntN(longestMillis), once)
			opts := outbox.Options{Once: once, Result: len(ids)%3 > 0}
			if len(ids)%3 == 2 {
				opts.At = time.Now().Add(time.Duration(len(ids)%7) * time.Second)
			}
			ids[body] = f.put("@workers", fmt.Sprint("job.", len(ids)%2), body, opts)
		}
		time.Sleep(time.Duration(random.IntN(longestMillis*2/3)) * time.Millisecond)
		victim, from := fmt.Sprint("w", random.IntN(len(workers))), time.Now()
		away := []time.Duration{0, time.Second, 10 * time.Second, 90 * time.Second}[random.IntN(4)]
		switch step % 6 {
		case 0:
			f.Kill("front")
			time.Sleep(away)
			f.startFront()
			continue
		case 1:
			f.Kill(victim)
			time.Sleep(away)
			start(victim)
		case 2:
			f.Cut(victim)
			time.Sleep(away)
			f.Heal()
			f.Converge()
		case 3:
			f.Stop(victim)
			time.Sleep(away)
			start(victim)
		case 4:
			f.Kill("front")
			time.Sleep(time.Second / 2)
			f.Kill(victim)
			f.startFront()
			time.Sleep(away)
			start(victim)
		case 5:
			start(fmt.Sprint("w", len(workers)))
			continue
		}
		faults = append(faults, fault{victim, from, time.Now()})
	}
	for _, id := range ids {
		f.wait(id)
	}
	checkResults(f, workers, ids)
	checkHistory(f, workers, ids, faults)
}

func checkHistory(f *farm, workers map[string]*parley.Node, ids map[string]outbox.ID, faults []fault) {
	t := f.t
	effects := make(map[string]int)
	for name, n := range workers {
		for body, count := range f.effectsAt(n) {
			if effects[body]++; count > 1 {
				t.Errorf("%q took effect %d times at %s", body, count, name)
			}
		}
	}
	var repeated, twice, unknown int
	for body, id := range ids {
		runs, once := f.ran(body), strings.HasSuffix(body, "true")
		e, err := f.front.Show(id)
		switch {
		case once && len(runs) > 1:
			t.Errorf("a message with Once ran again: %v", runs)
		case once && e.Reason == outbox.Unknown:
			unknown++
		case err == nil || effects[body] == 0:
			t.Errorf("%q was lost or became a dead letter: %+v after %v", body, e, runs)
		}
		longFaults := 0
		for i := 1; i < len(runs); i++ {
			last, next := runs[i-1], runs[i]
			causes := slices.DeleteFunc(slices.Clone(faults), func(x fault) bool {
				return x.worker != last.worker || x.until.Before(last.begun) || x.from.After(next.begun)
			})
			if repeated++; len(causes) == 0 || next.id != last.id {
				t.Errorf("a job was repeated without a worker fault or with a different ID: %v", runs)
			}
			if slices.ContainsFunc(causes, func(x fault) bool { return x.until.Sub(x.from) >= time.Minute }) {
				longFaults++
			}
		}
		if twice += max(effects[body]-1, 0); effects[body] > 1+longFaults {
			t.Errorf("a job took effect twice although no worker was down for a minute: %v", runs)
		}
	}
	t.Logf("%d messages: %d ran again, %d took effect at a second member, %d unknown", len(ids), repeated, twice, unknown)
}

// checkResults checks that each finished job that wants a result has one from a worker where it took effect.
func checkResults(f *farm, workers map[string]*parley.Node, ids map[string]outbox.ID) {
	checked := 0
	for body, id := range ids {
		j := f.wait(id)
		if j.State != outbox.JobDone || !j.WantsResult {
			continue
		}
		checked++
		if worker, of, _ := strings.Cut(string(j.Result), ": "); of != body || f.effectsAt(workers[worker])[body] == 0 {
			f.t.Errorf("%q has the result %q, want one from a worker that ran it; %s", body, j.Result, j.Text)
		}
	}
	if checked < len(ids)/3 {
		f.t.Errorf("only %d of %d jobs have a result", checked, len(ids))
	}
}
