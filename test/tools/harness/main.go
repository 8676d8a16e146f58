package harness

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const module = "github.com/parley-mesh/parley"

// Main runs the tests of a package and returns the exit code for TestMain. Parallel
// tests overlap. Like [testwait.Main], it checks for leaked goroutines.
//
//	func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }
func Main(m testwait.Tests) int {
	Role("keep", keepProgram)
	testwait.Overlap(16)
	var err error
	if built.dir, err = os.MkdirTemp("", "parley-build"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer func() { _ = os.RemoveAll(built.dir) }()
	return testwait.Main(m)
}

var built struct {
	dir      string
	programs sync.Map // maps each path to a function that builds it once
}

// Build returns the path of the parley command; see [BuildProgram].
func Build(t testing.TB) string {
	t.Helper()
	return BuildProgram(t, "cmd/parley")
}

// BuildProgram builds a main package of this module, such as "examples/chat", and
// returns the program's path. Each package is built once, with the flags of the
// first call. TestMain must call [Main], which removes the programs.
func BuildProgram(t testing.TB, pkg string, flags ...string) string {
	t.Helper()
	return BuildIn(t, "", module+"/"+pkg, flags...)
}

// BuildIn is like [BuildProgram], but runs the go command in dir to find pkg.
func BuildIn(t testing.TB, dir, pkg string, flags ...string) string {
	t.Helper()
	if built.dir == "" {
		t.Fatal("building a program needs harness.Main in TestMain")
	}
	path := filepath.Join(built.dir, filepath.Base(dir), pkg+".exe") // Windows needs the suffix
	build, _ := built.programs.LoadOrStore(path, sync.OnceValues(func() ([]byte, error) {
		dependOnSources()
		// Unlike "go build", "go run" caches the linked program for other packages and later runs.
		keep := Self(t, nil, "keep", path)
		cmd := exec.Command("go", slices.Concat([]string{"run", "-exec", `"` + keep.Path + `"`}, flags, []string{pkg})...)
		cmd.Dir, cmd.Env = dir, keep.Env
		return cmd.CombinedOutput()
	}))
	if out, err := build.(func() ([]byte, error))(); err != nil {
		t.Fatalf("go build %s: %v\n%s", pkg, err, out)
	}
	return path
}

// keepProgram copies the program that "go run -exec" passes as the argument.
func keepProgram(path string) error {
	program, err := os.ReadFile(os.Args[1])
	if err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, program, 0o700))
}

// dependOnSources makes "go test" discard a cached result when a source file changes.
// The cache knows the files that a test looks at, but not those that its children read.
var dependOnSources = sync.OnceFunc(func() {
	gomod, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil || !bytes.Contains(gomod, []byte("go.mod")) {
		return // the build reports it
	}
	_ = filepath.WalkDir(filepath.Dir(string(gomod)), func(_ string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && (d.Name() == ".git" || d.Name() == "testdata") {
			return fs.SkipDir
		}
		return nil
	})
})

const roleVariable = "PARLEY_TEST_ROLE_"

// Self returns a command that runs this test binary in a [Role]. The configuration
// travels as JSON. The host may be nil.
func Self(t testing.TB, host *Host, role string, config any) *exec.Cmd {
	t.Helper()
	text, err := json.Marshal(config)
	if err != nil {
		t.Fatal(err)
	}
	cmd := host.Command(os.Args[0], role, string(text)) // the arguments only label it in logs
	cmd.Env = environment(roleVariable+role+"="+string(text), fmt.Sprint(testwait.SeedVariable, "=", testwait.Seed()))
	return cmd
}

// Role calls run and exits if [Self] started this process in that role. Otherwise
// it returns. TestMain calls it first.
func Role[C any](role string, run func(config C) error) {
	text, ok := os.LookupEnv(roleVariable + role)
	if !ok {
		return
	}
	var config C
	err := json.Unmarshal([]byte(text), &config)
	if err == nil {
		err = run(config)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", role, err)
		os.Exit(1)
	}
	os.Exit(0)
}
