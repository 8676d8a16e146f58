//go:build integration

// Package embed_test uses Parley from outside its module: it installs the program,
// and builds and runs examples/embed.
package embed_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/unicast"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// run returns the output of a command that must succeed.
func run(t *testing.T, env []string, name string, args ...string) string {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Env = append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return strings.TrimSpace(string(out))
}

// No call fails while the example service is restarted with SIGTERM under load. A second process with the service's
// node name exits with an error.
func TestEmbed(t *testing.T) {
	testwait.LongOnly(t)
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no SIGTERM")
	}
	bin := filepath.Join(t.TempDir(), "embed")
	run(t, nil, "go", "build", "-C", "../../../examples/embed", "-buildvcs=false", "-ldflags=-s -w", "-o", bin, ".")
	caller, err := parley.Start(parley.Config{Name: "bob", Bind: "127.0.0.1:0", Logger: harness.NewLog(t, "bob").Logger,
		Mail: unicast.Config{Timeout: testwait.Limit, RestartWait: testwait.Limit}})
	if err != nil {
		t.Fatal(err)
	}
	defer caller.Close()
	if err := caller.Join(t.Context()); err != nil {
		t.Fatal(err)
	}
	launch := func() *harness.Process {
		return harness.Launch(t, exec.Command(bin, "alice", "127.0.0.1:0", caller.Addr()))
	}
	start := func() *harness.Process {
		p := launch()
		p.Await("ready on")
		return p
	}
	alice := start()

	var answered atomic.Int64
	var callers sync.WaitGroup
	load, stop := context.WithCancel(t.Context())
	defer callers.Wait()
	defer stop()
	for range 8 {
		callers.Go(func() {
			for load.Err() == nil && !t.Failed() {
				if got, err := parley.Ask[string](load, caller, "alice", "greet", "Bob"); got != "hello Bob at bob" && load.Err() == nil {
					t.Errorf("Ask returned %q, %v; want the greeting", got, err)
				}
				answered.Add(1)
			}
		})
	}
	awaitTraffic := func() {
		goal := answered.Load() + 1000
		alice.Until("1000 more calls are answered", func() bool { return answered.Load() > goal || t.Failed() })
	}
	for range 10 {
		awaitTraffic()
		alice.Signal(syscall.SIGTERM)
		alice.End(0)
		alice = start()
	}
	duplicate := launch()
	duplicate.End(1)
	duplicate.Await("taken")
	awaitTraffic()
	stop()
	t.Logf("%d calls", answered.Load())
}

// The README's "go install" works from the git repository, and from the module zip that a proxy would serve.
func TestInstall(t *testing.T) {
	testwait.LongOnly(t)
	if _, err := os.Stat("../../../.git"); err != nil {
		t.Skip("needs a git checkout")
	}
	const module, version = "github.com/parley-mesh/parley", "v0.99.0"
	repo := t.TempDir()
	run(t, nil, "git", "clone", "--quiet", "--bare", "../../..", repo)
	run(t, nil, "git", "-C", repo, "tag", version, "HEAD")
	run(t, nil, "go", "mod", "download")
	cache := run(t, nil, "go", "env", "GOMODCACHE")
	for _, fromGit := range []string{module, "none"} {
		proxy, bin := "file://"+filepath.ToSlash(cache)+"/cache/download", t.TempDir()
		cache = t.TempDir() // the next iteration uses this module cache as its proxy
		run(t, []string{
			"GOBIN=" + bin, "GOMODCACHE=" + cache, "GOPROXY=" + proxy, "GONOPROXY=" + fromGit, "GOSUMDB=off", "GOFLAGS=-modcacherw -trimpath",
			"GIT_ALLOW_PROTOCOL=file", "GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=url.file://" + repo + ".insteadOf", "GIT_CONFIG_VALUE_0=https://" + module,
		}, "go", "install", module+"/cmd/parley@latest")
		if got := run(t, nil, filepath.Join(bin, "parley"), "version"); !strings.Contains(got, version) {
			t.Errorf("parley version printed %q, want %s", got, version)
		}
		run(t, nil, filepath.Join(bin, "parley"), "demo")
	}
}
