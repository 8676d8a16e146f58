package sp_test

import (
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// When file descriptors run out, the listener backs off, counts and logs the error, and resumes when descriptors are
// available.
func TestListenerRecoversFromDescriptorExhaustion(t *testing.T) {
	log, text := logged()
	rep := newReplier(t, echo, sp.Config{Logger: log})
	c := dialTCP(t, rep.URL()) // triggers any one-time descriptor allocation
	_ = c.Close()
	testwait.For(t, "the connection is closed", func() bool { st := rep.Stats(); return st.HandshakeFailed == 1 && st.Pending == 0 })

	var before syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	restore := func() {
		if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before); err != nil {
			t.Fatal(err)
		}
	}
	defer restore()
	// Leftovers of earlier tests may open or close descriptors concurrently, so that the dial fails or the accept
	// succeeds. The attempt is then repeated.
	fails := func() bool {
		next, err := os.Open("/dev/null") // the lowest free descriptor
		if err != nil {
			t.Fatal(err)
		}
		limit := before
		limit.Cur = uint64(next.Fd()) + 1
		_ = next.Close()
		if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
			t.Fatal(err)
		}
		began, first := time.Now(), rep.Stats().AcceptErrors
		if c, err = net.Dial("tcp", strings.TrimPrefix(rep.URL(), "tcp://")); err != nil {
			return false
		}
		failed := false
		testwait.For(t, "accept fails five times or succeeds", func() bool {
			st := rep.Stats()
			failed = st.AcceptErrors >= first+5
			return failed || st.Pending > 0
		})
		if d := time.Since(began); failed && d < 50*time.Millisecond {
			t.Errorf("five accept attempts took %v, want at least 50ms", d)
		}
		if !failed {
			_ = c.Close()
			testwait.For(t, "the connection is closed", func() bool { return rep.Stats().Pending == 0 })
		}
		return failed
	}
	for try := 0; !fails(); try++ {
		restore()
		if try == 20 {
			t.Fatal("could not exhaust the file descriptors")
		}
	}
	defer c.Close()
	restore()
	if _, err := c.Write(append(greeting(protoReq), request(1, "hello")...)); err != nil {
		t.Fatal(err)
	}
	_ = c.SetReadDeadline(time.Now().Add(soon))
	b := make([]byte, 8+8+4+5)
	if n, err := io.ReadFull(c, b); err != nil || !strings.HasSuffix(string(b), "hello") {
		t.Errorf("reply = %q, %v, want the suffix \"hello\"", b[:n], err)
	}
	if s := text(); !strings.Contains(s, "too many open files") {
		t.Errorf("the log does not mention \"too many open files\": %s", s)
	}
}
