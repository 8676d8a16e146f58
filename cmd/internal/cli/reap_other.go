//go:build !linux

package cli

import "os/exec"

// reapOrphans does nothing: only in a Linux container is the program the first process.
func reapOrphans() {}

func runChild(cmd *exec.Cmd) error { return cmd.Run() }
