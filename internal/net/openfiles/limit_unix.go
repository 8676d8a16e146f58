//go:build unix

package openfiles

import (
	"math"
	"syscall"
)

// Limit returns how many file descriptors the process may have, and whether the system has such a limit.
func Limit() (limit int, isLimited bool) {
	var files syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) != nil {
		return math.MaxInt32, false
	}
	return int(min(files.Cur, math.MaxInt32)), true
}
