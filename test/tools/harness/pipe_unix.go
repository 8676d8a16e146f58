//go:build unix

package harness

import (
	"io"
	"os"
	"syscall"
	"testing"
	"time"
)

// connect replaces a stream that is b by a pipe, which b also empties whenever it is read.
// So a test that sees an effect of the process sees all output from before that effect,
// which exec's own copying does not ensure.
//
// Call finish after the process has ended. It waits up to delay for its children's output.
func connect(t testing.TB, stream *io.Writer, b *Buffer) (finish func(delay time.Duration)) {
	if *stream != io.Writer(b) {
		return func(time.Duration) {}
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	raw, err := r.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	chunk := make([]byte, 32<<10)
	drain := func(fd uintptr) (ended bool) {
		b.mu.Lock()
		defer b.mu.Unlock()
		for {
			n, err := syscall.Read(int(fd), chunk)
			if n > 0 {
				b.b.Write(chunk[:n])
			} else if err != syscall.EINTR {
				return err != syscall.EAGAIN
			}
		}
	}
	*stream, b.catchUp = w, func() { _ = raw.Control(func(fd uintptr) { drain(fd) }) }
	drained := make(chan struct{})
	go func() {
		defer close(drained)
		_ = raw.Read(drain)
	}()
	return func(delay time.Duration) {
		_ = w.Close()
		_ = r.SetReadDeadline(time.Now().Add(delay))
		<-drained
		_ = r.Close()
	}
}
