//go:build !unix

package openfiles

import "math"

// Limit returns how many file descriptors the process may have, and whether the system has such a limit.
func Limit() (limit int, isLimited bool) { return math.MaxInt32, false }
