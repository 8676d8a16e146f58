//go:build unix

package filelock

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"
)

// Lock is an exclusive lock on a path. The kernel releases it when the process exits.
type Lock struct {
	file *os.File
	info fs.FileInfo
}

func Acquire(path string) (*Lock, error) {
	for {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|syscall.O_NOFOLLOW, 0o600)
		if err != nil {
			return nil, err
		}
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if errors.Is(err, syscall.EWOULDBLOCK) {
			_ = f.Close()
			return nil, ErrLocked
		}
		if errors.Is(err, syscall.EINTR) {
			_ = f.Close()
			continue
		}
		if err != nil {
			_ = f.Close()
			return nil, fmt.Errorf("lock %s: %w", path, err)
		}
		// Check that the file is still at path, because the previous holder may have removed it. A lock on a removed
		// file excludes nobody.
		mine, err := f.Stat()
		if err != nil {
			_ = f.Close()
			return nil, err
		}
		if l := (&Lock{f, mine}); l.Held() {
			return l, nil
		}
		_ = f.Close()
	}
}

// Held reports whether the locked file is still the one at its path.
func (l *Lock) Held() bool {
	there, err := os.Stat(l.file.Name())
	return err == nil && os.SameFile(l.info, there)
}

// Release removes the file while it is still locked, then unlocks it.
func (l *Lock) Release() {
	if l.Held() {
		_ = os.Remove(l.file.Name())
	}
	_ = l.file.Close()
}
