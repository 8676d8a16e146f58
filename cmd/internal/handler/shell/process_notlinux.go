//go:build unix && !linux

package shell

import (
	"os/exec"
	"syscall"
)

// endWithParent does nothing on this system. If parley is killed, the command sees EOF on its input and an error when
// it writes.
func endWithParent(*syscall.SysProcAttr) {}

func resizePipe(int, int) {}

// onlyZombies returns false, because init reaps orphans.
func onlyZombies(int) bool { return false }

func startChild(cmd *exec.Cmd) error { return cmd.Start() }

func waitChild(cmd *exec.Cmd) error { return cmd.Wait() }
