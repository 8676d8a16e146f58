//go:build !linux

package nonblock

import "errors"

const Supported = false

func Read(int, []byte) (int, error) { return 0, errors.ErrUnsupported }

func Write(int, []byte) (int, error) { return 0, errors.ErrUnsupported }

func WriteVector(int, [][]byte) (int, error) { return 0, errors.ErrUnsupported }

func WouldBlock(error) bool { return false }
