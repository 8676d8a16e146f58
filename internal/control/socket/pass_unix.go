//go:build unix

package socket

import (
	"cmp"
	"io"
	"net"
	"os"
	"syscall"
)

const PassesDescriptors = true

func writeSocket(control *net.UnixConn, message []byte, conn syscall.Conn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) {
		_, _, err = control.WriteMsgUnix(message, syscall.UnixRights(int(fd)), nil)
	})
	return cmp.Or(closed, err)
}

func readSocket(control *net.UnixConn, message []byte) (net.Conn, error) {
	attached := make([]byte, syscall.CmsgSpace(4))
	n, size, _, _, err := control.ReadMsgUnix(message, attached)
	if err != nil {
		return nil, err
	}
	file := fileIn(attached[:size])
	if file != nil {
		defer file.Close()
	}
	if _, err := io.ReadFull(control, message[n:]); err != nil {
		return nil, err
	}
	if file == nil {
		return nil, ErrNoDescriptor
	}
	return net.FileConn(file)
}

// fileIn returns the first descriptor in a control message, or nil. It closes any others.
func fileIn(attached []byte) *os.File {
	messages, err := syscall.ParseSocketControlMessage(attached)
	if err != nil || len(messages) == 0 {
		return nil
	}
	fds, err := syscall.ParseUnixRights(&messages[0])
	if err != nil || len(fds) == 0 {
		return nil
	}
	for _, fd := range fds[1:] {
		_ = syscall.Close(fd)
	}
	return os.NewFile(uintptr(fds[0]), "passed connection")
}
