package fsutil

import (
	"errors"
	"syscall"
	"testing"
)

// The power-loss tests replace SyncDir. The kernel cannot sync /proc, so its error shows that the system call is made.
func TestSyncDirReachesTheKernel(t *testing.T) {
	if err := (OS{}).SyncDir("/proc"); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("got %v, want %v", err, syscall.EINVAL)
	}
}
