// Package profile collects CPU profiles from the child processes of a benchmark.
package profile

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime/pprof"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// variable passes the directory and the prefix of its profile's name to a child.
const variable = "BENCH_CPU_PROFILE"

// Request makes a child that calls [Start] write its profile to dir/name.*.pprof. It does nothing if dir is empty.
func Request(cmd *exec.Cmd, dir, name string) {
	if dir != "" {
		rig.Check(os.MkdirAll(dir, 0o755))
		cmd.Env = append(cmd.Environ(), variable+"="+rig.Must(filepath.Abs(filepath.Join(dir, name))))
	}
}

// Start starts the profile that the parent has requested, if any. Each round gets a separate file.
func Start() (stop func()) {
	prefix := os.Getenv(variable)
	if prefix == "" {
		return func() {}
	}
	file := rig.Must(os.CreateTemp(filepath.Dir(prefix), filepath.Base(prefix)+".*.pprof"))
	rig.Check(pprof.StartCPUProfile(file))
	return func() {
		pprof.StopCPUProfile()
		rig.Check(file.Close())
	}
}
