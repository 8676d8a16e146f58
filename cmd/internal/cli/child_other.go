//go:build !linux && !windows

package cli

import "os/exec"

func runChild(cmd *exec.Cmd) error { return cmd.Run() }
