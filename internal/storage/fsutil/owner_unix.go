//go:build unix

package fsutil

import (
	"os"
	"syscall"
)

func chownToDirOwner(dir string, f File) {
	info, err := os.Stat(dir)
	if err != nil || os.Geteuid() != 0 {
		return
	}
	if owner, ok := info.Sys().(*syscall.Stat_t); ok && owner.Uid != 0 {
		_ = f.Chown(int(owner.Uid), int(owner.Gid)) // not every file system has owners
	}
}
