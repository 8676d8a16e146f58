// Package filelock gives one process at a time the right to a path.
package filelock

import "errors"

// ErrLocked is the error of Acquire while another process has the lock.
var ErrLocked = errors.New("locked by another process")
