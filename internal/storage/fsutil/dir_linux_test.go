package fsutil

import (
	"errors"
	"syscall"
	"testing"
)

// The power-loss tests use a fake SyncDir, so test the real one here. /proc cannot be synced, so EINVAL proves that the
// system call was made.
func TestSyncDirReachesTheKernel(t *testing.T) {
	if err := (OS{}).SyncDir("/proc"); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("got %v, want %v", err, syscall.EINVAL)
	}
}
