//go:build !windows

package sockerr

import "syscall"

// forms returns the error numbers that represent errno on this system.
func forms(errno syscall.Errno) []syscall.Errno { return []syscall.Errno{errno} }
