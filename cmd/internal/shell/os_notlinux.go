//go:build unix && !linux

package shell

import "syscall"

// endWithUs does nothing: a command that outlives a killed parley sees the end of its
// standard input, and an error when it writes.
func endWithUs(*syscall.SysProcAttr) {}
