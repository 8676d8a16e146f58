//go:build !386

package tcp

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestPairDetectsLossOfAHalfClosedEnd(t *testing.T) {
	caller, in := connect(t)
	out, program := connect(t)
	p := WatchPair(in, out, func() {})
	defer p.Stop()
	caller.(*net.TCPConn).CloseWrite()
	p.Copied(in)
	if p.isGone(0) || p.isGone(1) {
		t.Fatal("an end that still reads counts as gone")
	}

	caller.(*net.TCPConn).SetLinger(0)
	caller.Close()
	testwait.For(t, "the reset has arrived", func() bool { return IsClosed(in) })
	if p.isGone(0) {
		t.Fatal("it is gone before its bytes are copied")
	}

	written := 0
	out.(*net.TCPConn).SetWriteBuffer(1 << 20)
	program.(*net.TCPConn).SetReadBuffer(64 << 10)
	testwait.For(t, "more is written than the program's host can take", func() bool {
		out.SetWriteDeadline(time.Now().Add(10 * time.Millisecond))
		n, _ := out.Write(make([]byte, 1<<20))
		written += n
		return written > 256<<10
	})
	p.Copied(out)
	if p.isGone(0) {
		t.Fatal("it is gone while its bytes wait for the program")
	}
	if _, err := io.CopyN(io.Discard, program, int64(written)); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "the caller counts as gone", func() bool { return p.isGone(0) })
}

func TestPairPassesOnOnlyARealEOF(t *testing.T) {
	for _, isReset := range []bool{false, true} {
		caller, in := connect(t)
		out, program := connect(t)
		p := WatchPair(in, out, func() {})
		defer p.Stop()
		io.WriteString(caller, "last words")
		ResetOnClose(caller, isReset)
		caller.Close()
		if isReset {
			testwait.For(t, "the reset has arrived", func() bool { return IsClosed(in) })
			in.Write([]byte{0}) // receives the error, so that reads return EOF
		}
		p.ResetUnlessEnded(t.Context(), io.Copy)(out, in)
		out.Close()
		if got, err := io.ReadAll(program); string(got) != "last words" || (err != nil) != isReset {
			t.Errorf("reset %v: read %q, then %v", isReset, got, err)
		}
	}
}
