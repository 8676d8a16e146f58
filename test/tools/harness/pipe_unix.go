//go:build unix

package harness

import (
	"io"
	"os"
	"syscall"
	"testing"
	"time"
)

// connect replaces *stream, if it is b, with a pipe that b drains before every read. A test that observes an effect
// of the process therefore also sees all earlier output, which package exec's copying does not guarantee.
//
// Call finish after the process has exited. It waits up to delay for output from the process's children.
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
