//go:build unix

package tunnel

import (
	"io"
	"os"
	"syscall"
)

// halfCloser returns out such that its reader sees Close while in is open. Under inetd or socat both are one socket.
func halfCloser(out io.Writer, in io.Reader) io.Writer {
	output, _ := out.(*os.File)
	input, _ := in.(*os.File)
	ofOutput, _ := output.Stat() // nil after an error, which is the same as no file
	ofInput, _ := input.Stat()
	if os.SameFile(ofOutput, ofInput) && ofOutput.Mode().Type() == os.ModeSocket {
		return sharedSocket{output}
	}
	return out
}

type sharedSocket struct{ *os.File }

func (s sharedSocket) Close() error {
	raw, err := s.SyscallConn() // unlike Fd, it holds the descriptor should the file's owner close it meanwhile
	if err != nil {
		return err
	}
	err = raw.Control(func(fd uintptr) {
		_ = syscall.Shutdown(int(fd), syscall.SHUT_WR) // it fails for a reader that has closed already
	})
	if err != nil {
		return err
	}
	return s.File.Close()
}
