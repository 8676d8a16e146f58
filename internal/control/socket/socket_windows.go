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

// The directory for temporary files is the user's own on Windows.
func checkOwner(fs.FileInfo, []string) error { return nil }

func restrict(uintptr) {}

func groupOf(fs.FileInfo) int { return -1 }
