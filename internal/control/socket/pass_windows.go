package socket

import (
	"errors"
	"net"
	"syscall"
)

const PassesDescriptors = false

func writeSocket(*net.UnixConn, []byte, syscall.Conn) error { return errors.ErrUnsupported }

func readSocket(*net.UnixConn, []byte) (net.Conn, error) { return nil, errors.ErrUnsupported }
