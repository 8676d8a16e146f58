package store

import (
	"os"

	"golang.org/x/sys/unix"
)

// cacheHeadByPage reduces the data written per commit, by making the kernel cache the start of the file in individual
// pages. Every commit changes that part. Linux may otherwise keep it in one large folio, all of which counts as dirty
// when one page changes. The calls are only hints, so errors are ignored.
func cacheHeadByPage(file *os.File) {
	const head = 1 << 20
	_ = unix.Fadvise(int(file.Fd()), 0, head, unix.FADV_DONTNEED)
	_ = unix.Fadvise(int(file.Fd()), 0, head, unix.FADV_WILLNEED)
}
