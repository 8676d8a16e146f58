package main

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/pprof"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

var profileDir = flag.String("cpuprofile", "", "write a CPU profile of each Go client process to this `directory`")

// profileVariable passes the directory and the prefix of its profile's name to a child.
const profileVariable = "BENCH_CPU_PROFILE"

// requestProfile makes a Go child write a profile, if -cpuprofile is set.
func requestProfile(cmd *exec.Cmd, name string) {
	if *profileDir != "" {
		rig.Check(os.MkdirAll(*profileDir, 0o755))
		cmd.Env = append(cmd.Env, profileVariable+"="+rig.Must(filepath.Abs(filepath.Join(*profileDir, name))))
	}
}

// startProfile starts the profile that the parent has requested, if any. Each round gets a separate file.
func startProfile() (stop func()) {
	prefix := os.Getenv(profileVariable)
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
