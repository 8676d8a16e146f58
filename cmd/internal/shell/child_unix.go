//go:build unix

package shell

import (
	"context"
	"os"
	"os/exec"
	"syscall"
)

// Command is a command line in a process group of its own, so that all of it ends
// with ctx, and an interrupt at the terminal is ours to pass on.
func Command(ctx context.Context, line string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "sh", "-c", line)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	endWithUs(cmd.SysProcAttr)
	cmd.Cancel = func() error {
		if err := syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL); err != nil {
			return os.ErrProcessDone
		}
		return nil
	}
	return cmd
}
