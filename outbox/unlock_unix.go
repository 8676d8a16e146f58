//go:build linux || darwin || dragonfly || freebsd || netbsd || openbsd

package outbox

import (
	"os"
	"syscall"
)

// unlock releases bbolt's lock on a file. Closing does not, while a child of this process is between fork and exec.
func unlock(file *os.File) { _ = syscall.Flock(int(file.Fd()), syscall.LOCK_UN) }
