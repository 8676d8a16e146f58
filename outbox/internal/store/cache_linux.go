package store

import (
	"os"

	"golang.org/x/sys/unix"
)

// cacheHeadByPage has the kernel read the head of a file anew, page by page. After a long read or write, Linux
// keeps many pages as one folio, and counts all of it as written when one page changes. Every commit changes
// the head. This is only advice, so errors do not matter.
func cacheHeadByPage(file *os.File) {
	const head = 1 << 20
	_ = unix.Fadvise(int(file.Fd()), 0, head, unix.FADV_DONTNEED)
	_ = unix.Fadvise(int(file.Fd()), 0, head, unix.FADV_WILLNEED)
}
