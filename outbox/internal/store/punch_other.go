//go:build !linux

package store

import (
	"errors"
	"os"
)

// punch is not available here, so shrinking waits until there is room for the copy.
func punch(*os.File, int64, int64) error { return errors.ErrUnsupported }
