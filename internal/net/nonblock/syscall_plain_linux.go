//go:build race || msan || asan || 386 || parley_plainsyscalls

package nonblock

import (
	"syscall"
	"unsafe"
)

// This file uses ordinary system calls, because the race detector and the sanitizers depend on their hooks.

func sysRead(fd int, b []byte) (int, error)  { return syscall.Read(fd, b) }
func sysWrite(fd int, b []byte) (int, error) { return syscall.Write(fd, b) }

func sysCall(trap uintptr, fd int, p unsafe.Pointer, count, _ int) (int, error) {
	return result(syscall.Syscall(trap, uintptr(fd), uintptr(p), uintptr(count)))
}
