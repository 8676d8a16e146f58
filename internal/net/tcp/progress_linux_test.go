//go:build !386

package tcp

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func connect(t *testing.T) (here, there net.Conn) {
	ln, err := Options{}.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	here, err = Options{}.Dial(t.Context(), ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { here.Close() })
	there, err = ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { there.Close() })
	return here, there
}

// This checks the layout of tcpInfo against the running kernel.
func TestProgressAccountsForEachByte(t *testing.T) {
	here, there := connect(t)
	first, known := Progress(here)
	if !known {
		t.Skip("this kernel's TCP_INFO has no count of acknowledged bytes")
	}
	if first.RoundTrip <= 0 || first.MinRoundTrip <= 0 || first.MinRoundTrip > first.RoundTrip {
		t.Errorf("after the handshake: got %+v, want positive round-trip times", first)
	}

	written := 0
	testwait.For(t, "the peer's buffer is full, and all bytes are acknowledged or pending", func() bool {
		_ = here.SetWriteDeadline(time.Now().Add(10 * time.Millisecond))
		n, _ := here.Write(make([]byte, 1<<20))
		written += n
		p, _ := Progress(here)
		return n == 0 && p.Pending > 0 && int(p.Acknowledged-first.Acknowledged)+p.Pending == written
	})
	if _, err := io.CopyN(io.Discard, there, int64(written)); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "all bytes are acknowledged", func() bool {
		p, _ := Progress(here)
		return p.Pending == 0 && int(p.Acknowledged-first.Acknowledged) == written
	})
}
