package raftstore

import (
	"errors"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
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

func TestBirthTimeIsKnownIfTheFileSystemRecordsIt(t *testing.T) {
	file, err := os.CreateTemp(t.TempDir(), "")
	must(t, err)
	defer file.Close()
	var stat unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, file.Name(), 0, unix.STATX_BTIME, &stat); err != nil || stat.Mask&unix.STATX_BTIME == 0 {
		t.Skip("this file system does not record birth times")
	}
	if got, want := birthTime(file), time.Unix(stat.Btime.Sec, int64(stat.Btime.Nsec)).UnixNano(); got != want {
		t.Errorf("got %d, want %d", got, want)
	}
}
