//go:build unix && !linux

package shell

import (
	"os/exec"
	"syscall"
)

// endWithParent does nothing: a command that outlives a killed parley sees the end of its
// standard input, and an error when it writes.
func endWithParent(*syscall.SysProcAttr) {}

// resizePipe does nothing, since the system chooses the size.
func resizePipe(int, int) {}

// onlyZombies returns false, since the system collects orphans.
func onlyZombies(int) bool { return false }

func startChild(cmd *exec.Cmd) error { return cmd.Start() }

func waitChild(cmd *exec.Cmd) error { return cmd.Wait() }
