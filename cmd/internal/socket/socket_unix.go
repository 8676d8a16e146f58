//go:build unix

package socket

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"syscall"
)

func userID() string { return strconv.Itoa(os.Getuid()) }

// checkOwner is the part of checkDir that depends on the system.
func checkOwner(info fs.FileInfo, owners []string) error {
	st, ok := info.Sys().(*syscall.Stat_t)
	if ok && len(owners) > 0 && !slices.Contains(owners, fmt.Sprint(st.Uid)) {
		return fmt.Errorf("belongs to user %d, and this is user %d", st.Uid, os.Getuid())
	}
	if info.Mode().Perm()&0o022 != 0 {
		return fmt.Errorf("can be written by others (mode %#o)", info.Mode().Perm())
	}
	return nil
}

// restrict gives the socket its mode before it has a name. Not every kernel can;
// Listen changes the mode once more.
func restrict(fd uintptr) { _ = syscall.Fchmod(int(fd), 0o600) }

var errLocked = errors.New("locked by another process")

// lock is the exclusive right to a path. The kernel ends it with the process.
type lock struct {
	file *os.File
	info fs.FileInfo
}

// acquire makes the file at path and locks it.
func acquire(path string) (*lock, error) {
	for {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|syscall.O_NOFOLLOW, 0o600)
		if err != nil {
			return nil, err
		}
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if errors.Is(err, syscall.EWOULDBLOCK) {
			_ = f.Close()
			return nil, errLocked
		}
		if errors.Is(err, syscall.EINTR) {
			_ = f.Close()
			continue
		}
		if err != nil {
			_ = f.Close()
			return nil, fmt.Errorf("lock %s: %w", path, err)
		}
		// The previous holder may have removed the file since it was opened.
		// A lock on that file would exclude no other process.
		mine, err := f.Stat()
		if err != nil {
			_ = f.Close()
			return nil, err
		}
		if l := (&lock{f, mine}); l.held() {
			return l, nil
		}
		_ = f.Close()
	}
}

// held reports whether the locked file is still the one at its path.
func (l *lock) held() bool {
	there, err := os.Stat(l.file.Name())
	return err == nil && os.SameFile(l.info, there)
}

// release removes the file while it is still locked, then unlocks it.
func (l *lock) release() {
	if l.held() {
		_ = os.Remove(l.file.Name())
	}
	_ = l.file.Close()
}
