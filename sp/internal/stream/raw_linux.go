package stream

import (
	"errors"
	"net"
	"syscall"
	"unsafe"
)

// RawConn returns non-blocking access to a TCP connection, also below TLS, or nil for other
// connections.
func RawConn(conn net.Conn) syscall.RawConn {
	c, ok := Underlying(conn).(*net.TCPConn)
	if !ok {
		return nil
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return nil
	}
	return raw
}

// readInto reads what is there, at most len(b) bytes; EAGAIN when nothing is.
func readInto(fd int, b []byte) (int, error) {
	for {
		if n, err := sysRead(fd, b); err != syscall.EINTR {
			return max(n, 0), err
		}
	}
}

// writeVector writes as much of v as the socket takes; EAGAIN when it takes nothing.
func writeVector(fd int, v [][]byte) (int, error) {
	for len(v) == 1 {
		if n, err := sysWrite(fd, v[0]); err != syscall.EINTR {
			return max(n, 0), err
		}
	}
	var vector [maxVector]syscall.Iovec
	for i, b := range v {
		vector[i].Base = unsafe.SliceData(b)
		vector[i].SetLen(len(b))
	}
	for {
		if n, err := sysCall(syscall.SYS_WRITEV, fd, unsafe.Pointer(&vector), len(v), SizeOf(v)); err != syscall.EINTR {
			return n, err
		}
	}
}

func result(n, _ uintptr, errno syscall.Errno) (int, error) {
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// wouldBlock reports whether err is EAGAIN.
func wouldBlock(err error) bool { return errors.Is(err, syscall.EAGAIN) }
