//go:build !windows

package sockerr

import "syscall"

// forms returns the numbers that errno has on this system.
func forms(errno syscall.Errno) []syscall.Errno { return []syscall.Errno{errno} }
