package fsutil

import (
	"runtime"
	"slices"
	"strings"
	"syscall"
)

// IsFull reports whether err means that the disk is full or a quota is exhausted. It compares texts, because bbolt
// keeps only the text of some errors.
func IsFull(err error) bool {
	if err == nil {
		return false
	}
	causes := []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG}
	if runtime.GOOS == "windows" {
		causes = append(causes, syscall.Errno(112), syscall.Errno(39)) // ERROR_DISK_FULL, ERROR_HANDLE_DISK_FULL
	}
	return slices.ContainsFunc(causes, func(cause error) bool { return strings.Contains(err.Error(), cause.Error()) })
}
