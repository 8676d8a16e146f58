//go:build unix

package socket

import (
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"syscall"
)

func userID() string { return strconv.Itoa(os.Getuid()) }

func checkOwner(info fs.FileInfo, owners []string) error {
	st, ok := info.Sys().(*syscall.Stat_t)
	if ok && len(owners) > 0 && !slices.Contains(owners, fmt.Sprint(st.Uid)) {
		return fmt.Errorf("belongs to user %d, but this is user %d", st.Uid, os.Getuid())
	}
	if info.Mode().Perm()&0o022 != 0 {
		return fmt.Errorf("is writable by other users (mode %#o)", info.Mode().Perm())
	}
	return nil
}

// restrict sets the socket's mode before it is bound. Not every kernel supports that, so Listen sets the mode again.
func restrict(fd uintptr) { _ = syscall.Fchmod(int(fd), 0o600) }

func groupOf(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Gid) }
