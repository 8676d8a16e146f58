//go:build !linux

package stream

import (
	"errors"
	"net"
	"syscall"
)

// Elsewhere all reads and writes go by way of net.Conn.

// RawConn returns nil.
func RawConn(net.Conn) syscall.RawConn { return nil }

func readInto(int, []byte) (int, error)      { return 0, errors.ErrUnsupported }
func writeVector(int, [][]byte) (int, error) { return 0, errors.ErrUnsupported }
func wouldBlock(error) bool                  { return false }
