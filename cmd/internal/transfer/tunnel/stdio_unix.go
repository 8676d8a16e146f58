//go:build unix

package tunnel

import (
	"io"
	"os"
	"syscall"
)

// halfCloser wraps out so that its reader sees EOF on Close even if in stays open. Under inetd or socat, both are the
// same socket.
func halfCloser(out io.Writer, in io.Reader) io.Writer {
	output, _ := out.(*os.File)
	input, _ := in.(*os.File)
	ofOutput, _ := output.Stat() // nil on error, which SameFile treats as different
	ofInput, _ := input.Stat()
	if os.SameFile(ofOutput, ofInput) && ofOutput.Mode().Type() == os.ModeSocket {
		return sharedSocket{output}
	}
	return out
}

type sharedSocket struct{ *os.File }

func (s sharedSocket) Close() error {
	raw, err := s.SyscallConn() // unlike Fd, this is safe against a concurrent Close
	if err != nil {
		return err
	}
	err = raw.Control(func(fd uintptr) {
		_ = syscall.Shutdown(int(fd), syscall.SHUT_WR) // fails if the reader has already closed
	})
	if err != nil {
		return err
	}
	return s.File.Close()
}
