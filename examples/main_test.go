// Package examples runs the programs below this directory as processes, alone and together with the parley command.
// The tests share one package so that they run in parallel.
package examples

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// example runs one of the programs on its own simulated machine.
type example struct {
	*harness.Machine
	path, dir string
}

// newExample makes t parallel and returns the example in dir.
func newExample(t *testing.T, dir string) *example {
	t.Helper()
	if runtime.GOOS == "windows" {
		t.Skip("Windows cannot interrupt another process")
	}
	t.Parallel()
	m := harness.NewMachine(t)
	m.Env = append(m.Env, "PARLEY_PROFILE=local") // the profile that most examples use
	return &example{m, build(t), dir}
}

func (e *example) Run(args ...string) *harness.Process {
	return e.Start(e.path, append([]string{e.dir}, args...)...)
}

var programs = []string{"chat", "chatserver", "counters", "flags", "orders", "outbox", "peer/client", "peer/server", "pingpong", "pipeline", "presence", "prices", "reqrep", "star", "survey", "web", "workers"}

var built struct {
	sync.Mutex
	path string
}

// build links all examples into one program, whose first argument selects the example. Linking each separately would
// take longer than all the tests. The program uses the race detector if the test does.
func build(t *testing.T) string {
	t.Helper()
	built.Lock()
	defer built.Unlock()
	if built.path == "" {
		info, ok := debug.ReadBuildInfo()
		race := ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
		built.path = harness.BuildProgram(t, "examples/all", "-overlay", overlay(t), fmt.Sprint("-race=", race))
	}
	return built.path
}

var mainClause = regexp.MustCompile(`(?m)^package main$`)

// overlay returns a file for the go command's -overlay flag. It makes each example an
// importable package and adds the main package "all".
func overlay(t *testing.T) string {
	write := func(text string) string {
		file := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	replace := make(map[string]string)
	var imports, mains string
	for i, dir := range programs {
		files, err := filepath.Glob(dir + "/*.go")
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			source, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			text := mainClause.ReplaceAllString(string(source), "package example")
			if filepath.Base(file) == "main.go" {
				text += "func Main() { main() }"
			}
			replace[file] = write(text)
		}
		imports += fmt.Sprintf("import p%d %q;", i, "github.com/parley-mesh/parley/examples/"+dir)
		mains += fmt.Sprintf("%q: p%d.Main,", dir, i)
	}
	replace["all/main.go"] = write(`package main; import "os";` + imports +
		`func main() { os.Args = os.Args[1:]; map[string]func(){` + mains + `}[os.Args[0]]() }`)
	text, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	return write(string(text))
}
