//go:build !windows

package sockerr

import "syscall"

func forms(errno syscall.Errno) []syscall.Errno { return []syscall.Errno{errno} }
