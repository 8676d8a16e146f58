//go:build !linux

package store

import (
	"errors"
	"os"
)

// punch is not supported on this platform, so shrinking waits until there is space for the copy.
func punch(*os.File, int64, int64) error { return errors.ErrUnsupported }
