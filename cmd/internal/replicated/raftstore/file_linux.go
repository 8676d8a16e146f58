package raftstore

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Sync makes a file's data and size durable.
func Sync(file fsutil.File) error {
	for {
		if err := unix.Fdatasync(int(file.Fd())); !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("sync "+file.Name(), err)
		}
	}
}

// birthTime returns when a file was created, or 0 if the file system does not record that. Copying a file always
// changes this time.
func birthTime(file fsutil.File) int64 {
	var stat unix.Statx_t
	if unix.Statx(int(file.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_BTIME, &stat) != nil || stat.Mask&unix.STATX_BTIME == 0 {
		return 0
	}
	return stat.Btime.Sec*1e9 + int64(stat.Btime.Nsec)
}
