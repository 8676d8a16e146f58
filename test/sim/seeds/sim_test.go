//go:build integration

package seeds

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/history"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

const (
	shortRounds = 1
	longRounds  = 6 // each round takes 100 s
)

var (
	replay     = flag.Uint64("replay", 0, "run only this seed, and show the logs of its nodes")
	seedRounds = flag.Int("rounds", longRounds, "rounds of 100 s for each seed, with PARLEY_TEST_COUNT or -replay")
)

// outcome is the result of one seed. A child process returns it as JSON.
type outcome struct {
	Seed    uint64
	Took    time.Duration // real time
	Virtual time.Duration
	Report  history.Report
	Wrong   []string
	Trace   []string
	Counts  counts
	Reads   int // checked reads of the shared map
	Net     simnet.Counts

	CollectedGarbage bool // the garbage collector ran in the child process, so its schedule is not repeatable
}

// simulate runs one seed.
func simulate(t *testing.T, seed uint64, rounds int, log *slog.Logger) (out outcome) {
	begun := time.Now()
	out.Seed = seed
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(seed, log)
		if w.leaves > 0 {
			if err := w.issueIdentities(t.TempDir()); err != nil {
				t.Fatal(err)
			}
		}
		w.run(rounds)
		out.Virtual = time.Since(w.began)
		out.Report = w.h.Check()
		out.Wrong = out.Report.Violations()
		out.Reads = w.writes.checked
		out.Counts, out.Net, out.Trace = w.done, w.net.Counts(), w.trace
		time.Sleep(2 * time.Minute) // wait for memberlist's timers, so that its goroutines exit
	})
	out.Took = time.Since(begun)
	return out
}

// run starts the nodes, runs the rounds and shuts the nodes down.
func (w *world) run(rounds int) {
	for i := range nodes {
		w.start(i)
		time.Sleep(upTo(w.newRand("start %d", i), 4*time.Second/time.Duration(nodes)))
	}
	w.agree()
	for round := range rounds {
		w.round(round)
	}
	w.checkRoles()
	for i := range nodes {
		if w.slots[i].isRunning() {
			w.end(i, "leaves", (*node).leave)
		}
		if i < 8 { // in a large cluster, the remaining nodes leave concurrently
			w.settle()
		}
	}
	w.settle()
	w.later.Wait()
}

// settle waits for the round's background goroutines.
func (w *world) settle() {
	w.wg.Wait()
	w.reap()
}

func TestSeeds(t *testing.T) {
	if file := os.Getenv(outcomeVariable); file != "" {
		runAsChild(t, file)
		return
	}
	if *replay != 0 {
		defer explainReplay(t, *replay, *seedRounds)
		out := runSeed(t, *replay, *seedRounds, t.Output(), slog.LevelDebug)
		t.Logf("%v\n%s", out.Report, table([]outcome{out}))
		return
	}
	seeds, rounds := testwait.Size(3, 40), shortRounds
	if n := testwait.Count(0); n > 0 {
		seeds, rounds = n, *seedRounds
	} else {
		t.Logf("%d seeds of %d round; PARLEY_TEST_COUNT=1000 does a thousand of ten minutes each", seeds, rounds)
	}
	var mu sync.Mutex
	var all []outcome
	t.Run("seed", func(t *testing.T) {
		for i := range uint64(seeds) {
			seed := testwait.Seed() + i
			t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
				t.Parallel()
				defer explainReplay(t, seed, rounds)
				var tail logTail
				out := runSeed(t, seed, rounds, &tail, slog.LevelWarn)
				if t.Failed() {
					t.Log("the end of what the nodes logged:\n" + tail.b.String())
				}
				mu.Lock()
				all = append(all, out)
				mu.Unlock()
			})
		}
	})
	t.Log("\n" + table(all))
}

// runSeed simulates one seed, writes the log of its nodes to w, and checks the outcome.
// With -exact the level is always debug, because logging can affect the schedule.
func runSeed(t *testing.T, seed uint64, rounds int, w io.Writer, level slog.Level) (out outcome) {
	if *exact {
		var log string
		out, log = simulateInChild(t, seed, rounds)
		for line := range strings.Lines(strings.TrimSuffix(log, "PASS\n")) {
			fmt.Fprint(w, line)
		}
	} else {
		out = simulate(t, seed, rounds, newLogger(w, level))
	}
	out.judge(t)
	return out
}

func newLogger(w io.Writer, level slog.Level) *slog.Logger {
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: level}))
}

// judge fails the test for each violation, and if the run was too idle to prove anything.
func (o *outcome) judge(t *testing.T) {
	for _, wrong := range o.Wrong {
		t.Error(wrong)
	}
	if len(o.Wrong) > 0 {
		t.Log("the plan:\n" + strings.Join(o.Trace, "\n"))
	}
	minutes := max(1, int(o.Virtual/time.Minute))
	floor := history.Floor{Handled: 500 * minutes, OK: 300 * minutes, Checked: map[history.Promise]int{history.Drained: 1}}
	for _, short := range o.Report.Short(floor) {
		t.Errorf("the run had too little activity to be valid: %s", short)
	}
	if o.Reads < 100*minutes {
		t.Errorf("the run had too little activity to be valid: %d reads of the shared map", o.Reads)
	}
}

// table summarizes the outcomes of several seeds.
func table(all []outcome) string {
	var b strings.Builder
	var sum history.Tally
	var net simnet.Counts
	var took, virtual, converge time.Duration
	rows := make(map[history.Promise]*history.Row)
	faults := make(map[string]int)
	rounds, restarts := 0, 0
	var failed []uint64
	for _, o := range all {
		sum = sum.Add(o.Report.Tally)
		took, virtual, converge = took+o.Took, virtual+o.Virtual, max(converge, o.Counts.Converge)
		rounds, restarts = rounds+o.Counts.Rounds, restarts+o.Counts.Restarts
		for kind, n := range o.Counts.Faults {
			faults[kind] += n
		}
		for _, r := range o.Report.Rows {
			if rows[r.Promise] == nil {
				rows[r.Promise] = &history.Row{Promise: r.Promise}
			}
			rows[r.Promise].Checked += r.Checked
			rows[r.Promise].More += r.More + len(r.Violations)
		}
		net.Packets, net.PacketsLost = net.Packets+o.Net.Packets, net.PacketsLost+o.Net.PacketsLost
		net.Segments, net.Repeated = net.Segments+o.Net.Segments, net.Repeated+o.Net.Repeated
		net.Dials, net.Refused = net.Dials+o.Net.Dials, net.Refused+o.Net.Refused
		net.Resets, net.GivenUp = net.Resets+o.Net.Resets, net.GivenUp+o.Net.GivenUp
		if len(o.Wrong) > 0 {
			failed = append(failed, o.Seed)
		}
	}
	slices.Sort(failed)
	fmt.Fprintf(&b, "%d seeds, %v of virtual time in %v, partly in parallel; %d with violations: %v\n", len(all), virtual.Round(time.Second), took.Round(time.Second), len(failed), failed)
	fmt.Fprintf(&b, "calls and pushes: %v\n", sum)
	fmt.Fprintf(&b, "faults: %v, %d restarts; network: %+v\n", faults, restarts, net)
	fmt.Fprintf(&b, "P14: %d times all agreed, after %v at most\n", rounds, converge)
	for p := history.Promise(0); int(p) < len(rows); p++ {
		fmt.Fprintf(&b, "%-4v %-34s %10d checked %6d broken\n", p, p.Text(), rows[p].Checked, rows[p].More)
	}
	return b.String()
}

// A logTail is a writer that keeps only the last tailBytes or so.
type logTail struct {
	mu sync.Mutex
	b  bytes.Buffer
}

const tailBytes = 64 << 10

func (l *logTail) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.b.Len() > tailBytes {
		l.b.Next(l.b.Len() - tailBytes/2)
	}
	return l.b.Write(b)
}
