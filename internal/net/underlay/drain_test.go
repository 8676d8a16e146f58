package underlay_test

import (
	"context"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

func connect(t *testing.T, p *simnet.Process) (dialed, accepted net.Conn) {
	l, err := p.Listen("10.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dialed, err = p.DialContext(t.Context(), l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	accepted, err = l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return dialed, accepted
}

// The sender closes when the other side does, and retransmits nothing.
func TestDrainForwardsWrittenBytes(t *testing.T) {
	for grace, wantUnfinished := range map[time.Duration]int{time.Minute: 0, 3 * time.Second: 1} {
		synctest.Test(t, func(t *testing.T) {
			p := simnet.New(1).Start(netip.MustParseAddr("10.0.0.1"))
			defer p.Kill()
			sender, in := connect(t, p)
			out, receiver := connect(t, p)
			var splices underlay.PushSplices
			go splices.Splice(in, out, io.Copy)

			written, read := make(chan int, 1), make(chan int64, 1)
			go func() {
				n, _ := sender.Write(make([]byte, 16<<20))
				written <- n
			}()
			go func() {
				_, _ = io.Copy(io.Discard, sender)
				_ = sender.Close()
			}()
			go func() {
				time.Sleep(10 * time.Second)
				n, _ := io.Copy(io.Discard, receiver)
				read <- n
			}()
			time.Sleep(time.Second)

			ctx, cancel := context.WithTimeout(t.Context(), grace)
			defer cancel()
			unfinished := splices.Drain(ctx)
			_ = in.Close()
			_ = out.Close()
			w, r := <-written, int(<-read)
			if unfinished != wantUnfinished || (w == r) != (unfinished == 0) || w == 16<<20 {
				t.Errorf("grace %v: got %d unfinished, %d bytes written and %d read; want %d unfinished", grace, unfinished, w, r, wantUnfinished)
			}
		})
	}
}
