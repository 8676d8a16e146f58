package socket

import (
	"io/fs"
	"os/user"
	"strings"
)

func userID() string {
	u, err := user.Current()
	if err != nil {
		return "user"
	}
	return strings.Map(func(r rune) rune {
		if r == '\\' || r == '/' || r == ':' {
			return '-'
		}
		return r
	}, u.Uid)
}

// checkOwner has nothing to check on Windows, where the temporary directory is private to the user.
func checkOwner(fs.FileInfo, []string) error { return nil }

func restrict(uintptr) {}

func groupOf(fs.FileInfo) int { return -1 }
