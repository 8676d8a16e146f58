//go:build unix

package status

import (
	"errors"
	"math"
	"os"
	"syscall"
)

func files() (f Files) {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) == nil {
		f.Max = int(min(limit.Cur, math.MaxInt32))
	}
	dir, err := os.Open("/dev/fd")
	if errors.Is(err, syscall.EMFILE) {
		f.Open = f.Max
	} else if err == nil {
		defer dir.Close()
		names, _ := dir.Readdirnames(0)
		f.Open = len(names)
	}
	return f
}
