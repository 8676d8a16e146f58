//go:build !linux

package nonblock

import "errors"

// Supported reports whether this system has the package's calls.
const Supported = false

// Read fails.
func Read(int, []byte) (int, error) { return 0, errors.ErrUnsupported }

// Write fails.
func Write(int, []byte) (int, error) { return 0, errors.ErrUnsupported }

// WriteVector fails.
func WriteVector(int, [][]byte) (int, error) { return 0, errors.ErrUnsupported }

// WouldBlock returns false.
func WouldBlock(error) bool { return false }
