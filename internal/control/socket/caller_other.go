//go:build !linux && !darwin && !freebsd

package socket

import "os"

const knowsCallers = false

// callerID trusts the modes of the socket and its directory: this system does not tell
// who is at the other end.
func callerID(uintptr) (int, error) { return os.Geteuid(), nil }
