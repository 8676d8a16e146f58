package store

import (
	"os"
	"syscall"
)

// punch frees the disk blocks of a range of file, which then reads as zeros.
func punch(file *os.File, offset, size int64) error {
	const keepSize, punchHole = 1, 2 // FALLOC_FL_KEEP_SIZE, FALLOC_FL_PUNCH_HOLE
	return os.NewSyscallError("fallocate", syscall.Fallocate(int(file.Fd()), keepSize|punchHole, offset, size))
}
