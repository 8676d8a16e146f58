//go:build linux || darwin || freebsd

package fsutil

import "syscall"

// FreeSpace returns the bytes that unprivileged users can still write to the volume of dir.
func FreeSpace(dir string) (bytes int64, isKnown bool) {
	var s syscall.Statfs_t
	err := syscall.Statfs(dir, &s)
	return max(int64(s.Bavail), 0) * int64(s.Bsize), err == nil && s.Blocks > 0
}
