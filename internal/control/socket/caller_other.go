//go:build !linux && !darwin && !freebsd

package socket

import "os"

const knowsCallers = false

// callerID returns this process's user, because this system cannot identify the peer. Access control then relies on
// the modes of the socket and its directory.
func callerID(uintptr) (int, error) { return os.Geteuid(), nil }
