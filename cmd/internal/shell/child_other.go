//go:build !linux && !windows

package shell

import "os/exec"

func Run(cmd *exec.Cmd) error { return cmd.Run() }
