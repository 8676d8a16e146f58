package filelock

import (
	"errors"
	"os"
	"syscall"
)

// Lock is an exclusive lock on a path, held by opening the file without sharing. The kernel releases it when the
// process exits.
type Lock struct {
	handle syscall.Handle
	path   string
}

func Acquire(path string) (*Lock, error) {
	const sharingViolation = syscall.Errno(32)
	name, err := syscall.UTF16PtrFromString(path)
	if err != nil {
		return nil, err
	}
	h, err := syscall.CreateFile(name, syscall.GENERIC_WRITE, 0, nil, syscall.OPEN_ALWAYS, syscall.FILE_ATTRIBUTE_NORMAL, 0)
	if errors.Is(err, sharingViolation) {
		return nil, ErrLocked
	}
	if err != nil {
		return nil, err
	}
	return &Lock{handle: h, path: path}, nil
}

// Held is always true: an open file that is not shared cannot be removed.
func (l *Lock) Held() bool { return true }

func (l *Lock) Release() {
	_ = syscall.CloseHandle(l.handle)
	_ = os.Remove(l.path)
}
