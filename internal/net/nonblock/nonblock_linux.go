package nonblock

import (
	"errors"
	"syscall"
	"unsafe"
)

const Supported = true

// Read reads up to len(b) available bytes. It fails with EAGAIN if there are none.
func Read(fd int, b []byte) (int, error) {
	for {
		if n, err := sysRead(fd, b); err != syscall.EINTR {
			return max(n, 0), err
		}
	}
}

// Write writes as much of b as the socket accepts. It fails with EAGAIN if the socket accepts nothing.
func Write(fd int, b []byte) (int, error) {
	for {
		if n, err := sysWrite(fd, b); err != syscall.EINTR {
			return max(n, 0), err
		}
	}
}

// WriteVector is like Write for up to MaxVector buffers.
func WriteVector(fd int, v [][]byte) (int, error) {
	if len(v) == 1 {
		return Write(fd, v[0])
	}
	var vector [MaxVector]syscall.Iovec
	size := 0
	for i, b := range v {
		vector[i].Base = unsafe.SliceData(b)
		vector[i].SetLen(len(b))
		size += len(b)
	}
	for {
		if n, err := sysCall(syscall.SYS_WRITEV, fd, unsafe.Pointer(&vector), len(v), size); err != syscall.EINTR {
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

func WouldBlock(err error) bool { return errors.Is(err, syscall.EAGAIN) }
