//go:build integration

package seeds

import (
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/cryptotest"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

var exact = flag.Bool("exact", false, "run each seed in its own process; .ci/sim sets this when it builds the deterministic runtime")

const (
	// outcomeVariable marks the process of one seed, and specifies the file for its outcome.
	outcomeVariable = "PARLEY_CHILD_OUTCOME"

	// memoryLimit is the heap size at which the process of a seed starts to collect garbage.
	memoryLimit = "6GiB"
)

// replayFlags returns the flags that determine a simulation.
func replayFlags(seed uint64, rounds int) []string {
	flags := []string{fmt.Sprint("-replay=", seed), fmt.Sprint("-nodes=", nodes), fmt.Sprint("-rounds=", rounds)}
	if *alwaysLeaves {
		flags = append(flags, "-leaves")
	}
	return flags
}

// explainReplay logs the command that replays a seed, if the test has failed.
func explainReplay(t *testing.T, seed uint64, rounds int) {
	if !t.Failed() {
		return
	}
	t.Log("to replay this seed, run: .ci/sim", strings.Join(replayFlags(seed, rounds), " "))
	if !*exact {
		t.Log("this run used the standard Go runtime, so the replay has the same plan but schedules goroutines differently")
	}
}

// simulateInChild runs one seed in a new process, and returns its outcome and its debug log.
// The first run and every replay start that process with the same arguments and environment, plus extraEnv.
func simulateInChild(t *testing.T, seed uint64, rounds int, extraEnv ...string) (out outcome, log string) {
	const outcomeFile = "outcome.json"
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), program)
	cmd.Args = append([]string{"seeds.test", "-test.run=^TestSeeds$"}, replayFlags(seed, rounds)...)
	// Every child picks the same names for temporary files, so each needs a separate directory.
	cmd.Dir = t.TempDir()
	cmd.Env = []string{"GOMAXPROCS=1", "GOGC=off", "GOMEMLIMIT=" + memoryLimit, "TZ=UTC", "TMPDIR=.", outcomeVariable + "=" + outcomeFile}
	cmd.Env = append(cmd.Env, extraEnv...)
	output, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("the process of seed %d failed: %v\n%s", seed, err, output)
	}
	encoded, err := os.ReadFile(filepath.Join(cmd.Dir, outcomeFile))
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(encoded, &out); err != nil {
		t.Fatal(err)
	}
	if out.CollectedGarbage {
		t.Logf("seed %d exceeded %s, so the garbage collector ran and a replay may differ; use fewer nodes or rounds", seed, memoryLimit)
	}
	return out, string(output)
}

// runAsChild is the body of the process that [simulateInChild] starts.
func runAsChild(t *testing.T, outcomeFile string) {
	cryptotest.SetGlobalRandom(t, *replay)
	time.Sleep(100 * time.Millisecond) // lets the goroutines outside the bubble run until they block
	out := simulate(t, *replay, *seedRounds, newLogger(os.Stdout, slog.LevelDebug))

	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	out.CollectedGarbage = memory.NumGC > 0
	encoded, err := json.Marshal(out)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(outcomeFile, encoded, 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestReplayIsExact detects randomness that the runtime overlay misses, whether in Go or in Parley.
func TestReplayIsExact(t *testing.T) {
	if !*exact {
		t.Skip("needs the deterministic runtime: run .ci/sim -run TestReplayIsExact")
	}
	const seeds, replays = 3, 2 // every third seed has leaves and TLS
	for i := range uint64(seeds) {
		seed := testwait.Seed() + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			first := transcript(t, seed, 0)
			for i := range replays {
				compareLines(t, first, transcript(t, seed, (i+1)*45_000))
			}
			t.Logf("%d runs produced the same %d lines", 1+replays, len(first))
		})
	}
}

// transcript runs a seed, and returns the lines of its log followed by those of its outcome. The child process gets
// padding extra bytes of environment, which shift its heap addresses as an additional thread would.
func transcript(t *testing.T, seed uint64, padding int) []string {
	out, log := simulateInChild(t, seed, *seedRounds, "PADDING="+strings.Repeat("x", padding))
	if !strings.Contains(log, "level=DEBUG") {
		t.Fatalf("there is no debug log to compare:\n%s", log)
	}
	out.Took = 0
	return strings.Split(log+fmt.Sprintf("%+v", out), "\n")
}

func compareLines(t *testing.T, first, replayed []string) {
	for i := range min(len(first), len(replayed)) {
		if first[i] != replayed[i] {
			t.Fatalf("the replay differs at line %d:\nfirst run: %s\nreplay:    %s", i+1, first[i], replayed[i])
		}
	}
	if len(first) != len(replayed) {
		t.Fatalf("the first run has %d lines, and the replay has %d", len(first), len(replayed))
	}
}
