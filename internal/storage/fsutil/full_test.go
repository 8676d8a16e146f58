package fsutil

import (
	"errors"
	"runtime"
	"syscall"
	"testing"
)

func TestIsFull(t *testing.T) {
	const windowsDiskFull = syscall.Errno(112)
	for err, want := range map[error]bool{
		nil:             false,
		syscall.EIO:     false,
		syscall.ENOSPC:  true,
		syscall.EDQUOT:  true,
		syscall.EFBIG:   true,
		windowsDiskFull: runtime.GOOS == "windows",
		errors.New("write: " + syscall.ENOSPC.Error()): true,
	} {
		if got := IsFull(err); got != want {
			t.Errorf("IsFull(%v) = %v, want %v", err, got, want)
		}
	}
}
