package main

import (
	"os"
	"regexp"
	"runtime"
	"testing"

	"github.com/parley-mesh/parley/examples/internal/readme"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// asProgram is the variable that makes the test binary run main, which saves linking the program.
const asProgram = "EXAMPLE_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	m.Run()
}

var runLine = regexp.MustCompile(`does run (\d+)\n`)

// The README's three processes survive two SIGKILLs of their leader, and repeat no run.
func TestProcesses(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows cannot interrupt another process")
	}
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	machine := harness.NewMachine(t)
	machine.Env = append(machine.Env, asProgram+"=1")
	commands := readme.Arguments(t, "README.md", 3)

	running := make([]*harness.Process, len(commands))
	var all []*harness.Process
	start := func(i int) {
		running[i] = machine.Start(program, commands[i]...)
		all = append(all, running[i])
	}
	// nextRunner waits for one more run, and returns the index of its process.
	nextRunner := func() (runner int) {
		var before []int
		for _, p := range running {
			before = append(before, len(p.Out()))
		}
		testwait.For(t, "a run", func() bool {
			for i, p := range running {
				if len(p.Out()) > before[i] {
					runner = i
					return true
				}
			}
			return false
		})
		return runner
	}
	for i := range commands {
		start(i)
	}

	first := nextRunner()
	running[first].Kill()
	second := nextRunner()
	start(first)
	running[second].Kill()
	last := nextRunner() // a majority needs the restarted voter
	running[last].Interrupt()
	running[last].End(0)

	done := make(map[string]bool)
	for _, p := range all {
		for _, line := range runLine.FindAllStringSubmatch(p.Out(), -1) {
			if done[line[1]] {
				t.Errorf("run %s was done twice", line[1])
			}
			done[line[1]] = true
		}
	}
	if len(done) < 3 {
		t.Errorf("%d runs were printed, want at least one for each leader", len(done))
	}
}
