//go:build !(linux || darwin || dragonfly || freebsd || netbsd || openbsd)

package outbox

import "os"

// unlock does nothing where children do not share bbolt's lock.
func unlock(*os.File) {}
