package store

import (
	"os"

	"golang.org/x/sys/unix"
)

// cacheHeadByPage makes the kernel cache the start of a file in individual pages. After a long read or write, Linux
// keeps many pages in one folio, and counts all of it as dirty when one page changes. Every commit changes the start
// of the file. The calls are only hints, so errors are ignored.
func cacheHeadByPage(file *os.File) {
	const head = 1 << 20
	_ = unix.Fadvise(int(file.Fd()), 0, head, unix.FADV_DONTNEED)
	_ = unix.Fadvise(int(file.Fd()), 0, head, unix.FADV_WILLNEED)
}
