//go:build linux || darwin || dragonfly || freebsd || netbsd || openbsd

package store

import (
	"os"
	"syscall"
)

// unlock releases bbolt's lock on a file. Closing the file is not enough while a child process is between fork and
// exec.
func unlock(file *os.File) { _ = syscall.Flock(int(file.Fd()), syscall.LOCK_UN) }

// duplicate returns another descriptor of file, which shares its lock.
func duplicate(file *os.File) (*os.File, error) {
	syscall.ForkLock.RLock() // otherwise a child could inherit the descriptor across exec
	defer syscall.ForkLock.RUnlock()
	fd, err := syscall.Dup(int(file.Fd()))
	if err != nil {
		return nil, os.NewSyscallError("dup", err)
	}
	syscall.CloseOnExec(fd)
	return os.NewFile(uintptr(fd), file.Name()), nil
}
