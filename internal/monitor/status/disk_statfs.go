//go:build linux || darwin || freebsd

package status

import "syscall"

func diskOf(dir string) Disk {
	var s syscall.Statfs_t
	if syscall.Statfs(dir, &s) != nil {
		return Disk{}
	}
	free := max(int64(s.Bavail), 0) // negative on FreeBSD when root's reserve is in use
	return Disk{Free: uint64(free) * uint64(s.Bsize), Size: uint64(s.Blocks) * uint64(s.Bsize)}
}
