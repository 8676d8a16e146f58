// Package terminal reports whether a stream is a terminal, and what its size is.
package terminal

import (
	"os"

	"golang.org/x/term"
)

// IsTerminal reports whether stream is a terminal. Other devices, such as /dev/null, do not count.
func IsTerminal(stream any) (is bool) {
	withDescriptor(stream, func(fd int) { is = term.IsTerminal(fd) })
	return is
}

// ShowsEscapes reports whether stream is a terminal that interprets escape codes. On Windows it enables that mode.
func ShowsEscapes(stream any) (shows bool) {
	withDescriptor(stream, func(fd int) { shows = term.IsTerminal(fd) && enableEscapes(fd) })
	return shows
}

// Columns returns the width of the terminal, or 0 if stream is not one.
func Columns(stream any) (n int) {
	withDescriptor(stream, func(fd int) {
		if width, _, err := term.GetSize(fd); err == nil {
			n = width
		}
	})
	return n
}

// Rows returns the height of the terminal, or 0 if stream is not one.
func Rows(stream any) (n int) {
	withDescriptor(stream, func(fd int) {
		if _, height, err := term.GetSize(fd); err == nil {
			n = height
		}
	})
	return n
}

// withDescriptor calls use if stream is an open file. It avoids File.Fd, which
// can switch the file to blocking mode.
func withDescriptor(stream any, use func(fd int)) {
	if file, ok := stream.(*os.File); ok {
		if raw, err := file.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { use(int(fd)) })
		}
	}
}
