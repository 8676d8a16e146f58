package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// buildWithProfileHook builds the parley program in dir with profile_hook.go added, because the agent has no profiler.
func buildWithProfileHook(dir string) (program string) {
	root := strings.TrimSpace(rig.Run(exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/parley-mesh/parley")))
	added := map[string]string{
		filepath.Join(root, "cmd/parley/profile_hook.go"): filepath.Join(root, "bench/jobs/profile_hook.go"),
	}
	overlay := filepath.Join(dir, "overlay.json")
	rig.Check(os.WriteFile(overlay, rig.Must(json.Marshal(map[string]any{"Replace": added})), 0o600))

	program = filepath.Join(dir, "parley")
	build := exec.Command("go", "build", "-C", root, "-overlay", overlay, "-o", program, "./cmd/parley")
	build.Stderr = os.Stderr
	rig.Check(build.Run())
	return program
}

// profiler records the CPU profiles of one system's processes in one row.
type profiler struct {
	prefix string // of the files; empty if there are no profiles
}

func newProfiler(dir string, s system, row row) profiler {
	if dir == "" || s == jetStream || s == redis {
		return profiler{}
	}
	rig.Check(os.MkdirAll(dir, 0o755))
	return profiler{prefix: rig.Must(filepath.Abs(filepath.Join(dir, fmt.Sprintf("%s.%s.%d", s, row, row.size))))}
}

func (p profiler) path(process string) string { return p.prefix + "." + process + ".pprof" }

// wrap returns inner with the environment that enables the profile of a process.
func (p profiler) wrap(process string, inner rig.Wrapper) rig.Wrapper {
	if p.prefix == "" {
		return inner
	}
	return slices.Concat(rig.Wrapper{"env", profileVariable + "=" + p.path(process)}, inner)
}

func (p profiler) start(processes map[string]*rig.Process) { p.signal(processes, partialSuffix) }

func (p profiler) stop(processes map[string]*rig.Process) { p.signal(processes, "") }

// signal signals each process, and waits until its profile appears with the given suffix.
func (p profiler) signal(processes map[string]*rig.Process, suffix string) {
	if p.prefix == "" {
		return
	}
	for name, process := range processes {
		path := p.path(name) + suffix
		rig.Check(os.RemoveAll(path)) // from an earlier run
		process.Signal(profileSignal)
		rig.Await(path, func() bool {
			_, err := os.Stat(path)
			return err == nil
		})
	}
}
