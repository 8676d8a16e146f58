//go:build unix

package shell

import (
	"io"
	"os"
	"syscall"
)

// filledPipe returns the read end of a pipe that contains body. It fails without blocking if body does not fit.
func filledPipe(body []byte) (*os.File, error) {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer writeEnd.Close()
	if err := fill(int(writeEnd.Fd()), body); err != nil {
		_ = readEnd.Close()
		return nil, err
	}
	return readEnd, nil
}

func fill(pipe int, body []byte) error {
	if err := syscall.SetNonblock(pipe, true); err != nil {
		return err
	}
	resizePipe(pipe, len(body))
	n, err := syscall.Write(pipe, body)
	if err == nil && n < len(body) {
		return io.ErrShortWrite
	}
	return err
}
