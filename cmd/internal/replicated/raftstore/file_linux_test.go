package raftstore

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

// The power-loss tests replace Sync. The kernel cannot sync a pipe, so its error shows that the system call is made.
func TestSyncReachesTheKernel(t *testing.T) {
	r, w, err := os.Pipe()
	must(t, err)
	defer r.Close()
	defer w.Close()
	if err := Sync(w); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("got %v, want %v", err, syscall.EINVAL)
	}
}
