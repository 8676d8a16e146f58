//go:build unix && !linux

package shell

import (
	"os/exec"
	"syscall"
)

// endWithParent does nothing: a command that outlives a killed parley sees the end of its
// standard input, and an error when it writes.
func endWithParent(*syscall.SysProcAttr) {}

// withoutShell returns line as it is, since nothing here depends on which process is the command.
func withoutShell(line string) string { return line }

// onlyZombies returns false, since the system collects orphans.
func onlyZombies(int) bool { return false }

func startChild(cmd *exec.Cmd) error { return cmd.Start() }

func waitChild(cmd *exec.Cmd) error { return cmd.Wait() }
