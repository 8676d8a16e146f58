package simnet

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

var (
	left  = netip.MustParseAddr("10.0.0.1")
	right = netip.MustParseAddr("10.0.0.2")
)

func everywhere(netip.Addr, netip.Addr) bool { return true }

func only(from, to netip.Addr) func(netip.Addr, netip.Addr) bool {
	return func(a, b netip.Addr) bool { return a == from && b == to }
}

// fixture is two processes with a stream between them.
type fixture struct {
	n    *Network
	a, b *Process
	x, y net.Conn // x is the dialing end
}

func inFixture(t *testing.T, f func(t *testing.T, w *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{n: New(1)}
		w.a, w.b = w.n.Start(left), w.n.Start(right)
		l, err := w.b.Listen("10.0.0.2:80")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		if w.x, err = w.a.DialContext(t.Context(), "10.0.0.2:80"); err != nil {
			t.Fatal(err)
		}
		defer w.x.Close()
		if w.y, err = l.Accept(); err != nil {
			t.Fatal(err)
		}
		defer w.y.Close()
		f(t, w)
	})
}

func write(t *testing.T, c net.Conn, b string) {
	t.Helper()
	if n, err := c.Write([]byte(b)); n != len(b) || err != nil {
		t.Fatalf("wrote %d: %v", n, err)
	}
}

func read(t *testing.T, c net.Conn, want string) {
	t.Helper()
	b := make([]byte, len(want))
	if n, err := io.ReadFull(c, b); err != nil || string(b) != want {
		t.Fatalf("read %q, %v; want %q", b[:n], err, want)
	}
}

func readError(t *testing.T, c net.Conn, want error) {
	t.Helper()
	if n, err := c.Read(make([]byte, 10)); n != 0 || !errors.Is(err, want) {
		t.Fatalf("read %d bytes, %v; want %v", n, err, want)
	}
}

func TestStreamDeliversInOrderDespiteLoss(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		w.n.Add(Fault{Hits: everywhere, Loss: 0.3, Jitter: 10 * time.Millisecond})
		all := make([]byte, 3<<20)
		for i := range all {
			all[i] = byte(i * i >> 8)
		}
		go func() {
			rnd := rand.New(rand.NewPCG(1, 1))
			for b := all; len(b) > 0; {
				n := min(len(b), 1+rnd.IntN(100_000))
				if _, err := w.x.Write(b[:n]); err != nil {
					t.Error(err)
				}
				b = b[n:]
			}
			w.x.(*stream).CloseWrite()
		}()
		got, err := io.ReadAll(w.y)
		if err != nil || !bytes.Equal(got, all) {
			t.Errorf("got %d bytes (intact: %v) and %v, want all bytes intact", len(got), bytes.Equal(got, all), err)
		}
		write(t, w.y, "the other way goes on")
		read(t, w.x, "the other way goes on")
		if c := w.n.Counts(); c.Repeated == 0 {
			t.Errorf("nothing was retransmitted: %+v", c)
		}
	})
}

func TestStreamAppliesBackpressure(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		begun := time.Now()
		_ = w.x.SetWriteDeadline(begun.Add(time.Minute))
		n, err := w.x.Write(make([]byte, 10*window))
		if !errors.Is(err, os.ErrDeadlineExceeded) || n < window || n > 3*window || time.Since(begun) != time.Minute {
			t.Errorf("wrote %d bytes and got %v after %v, want about one window and a timeout after 1m", n, err, time.Since(begun))
		}
		_ = w.x.SetWriteDeadline(time.Time{})
		if _, err := io.ReadFull(w.y, make([]byte, n)); err != nil {
			t.Error(err)
		}
		write(t, w.x, "room")
		read(t, w.y, "room")
	})
}

func TestReadDeadline(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		_ = w.x.SetReadDeadline(time.Now().Add(time.Second))
		readError(t, w.x, os.ErrDeadlineExceeded)
		_ = w.x.SetReadDeadline(time.Time{})
		time.AfterFunc(time.Second, func() { _ = w.x.SetReadDeadline(time.Unix(1, 0)) })
		readError(t, w.x, os.ErrDeadlineExceeded)
	})
}

// A stream is silent during a partition, and resumes at its next retransmission afterwards, as TCP does.
func TestStreamResumesAfterAPartition(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		heal := w.n.Add(Fault{Hits: only(left, right), Cut: true})
		write(t, w.x, "late")
		write(t, w.y, "other way")
		read(t, w.x, "other way")
		_ = w.y.SetReadDeadline(time.Now().Add(10 * time.Second))
		readError(t, w.y, os.ErrDeadlineExceeded)
		_ = w.y.SetReadDeadline(time.Time{})
		heal()
		healed := time.Now()
		read(t, w.y, "late")
		if d := time.Since(healed); d == 0 || d > 10*time.Second {
			t.Errorf("delivery took %v after the heal, want a delay of at most 10s", d)
		}
	})
}

func TestStreamTimesOutInALongPartition(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		heal := w.n.Add(Fault{Hits: only(right, left), Cut: true})
		time.Sleep(partitionTimeout - time.Second)
		heal()
		time.Sleep(time.Second)
		begun := time.Now()
		w.n.Add(Fault{Hits: only(left, right), Cut: true})
		readError(t, w.x, syscall.ETIMEDOUT)
		readError(t, w.y, syscall.ETIMEDOUT)
		if d := time.Since(begun); d != partitionTimeout {
			t.Errorf("the stream failed after %v, want partitionTimeout", d)
		}
	})
}

func TestReaderSeesCloseKillAndReset(t *testing.T) {
	for _, tt := range []struct {
		name string
		end  func(w *fixture)
		want error
		left string // data that is still read before the error
	}{
		{"close", func(w *fixture) { _ = w.x.Close() }, io.EOF, "left"},
		{"kill", func(w *fixture) { w.a.Kill() }, io.EOF, "left"},
		{"close with something unread", func(w *fixture) {
			_, _ = w.y.Write([]byte("unread"))
			time.Sleep(time.Second)
			_ = w.x.Close()
		}, syscall.ECONNRESET, "left"},
		{"reset", func(w *fixture) { time.Sleep(time.Second); w.n.Reset(rand.New(rand.NewPCG(1, 1))) }, syscall.ECONNRESET, "left"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inFixture(t, func(t *testing.T, w *fixture) {
				write(t, w.x, tt.left)
				tt.end(w)
				read(t, w.y, tt.left)
				readError(t, w.y, tt.want)
				if len(w.n.streams) > 1 {
					t.Errorf("got %d streams left, want at most 1", len(w.n.streams))
				}
			})
		})
	}
}

func TestWriteToAClosedEndCausesAReset(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		w.b.Kill()
		read(t, w.x, "")
		readError(t, w.x, io.EOF)
		write(t, w.x, "into the void")
		time.Sleep(time.Second)
		if _, err := w.x.Write([]byte("x")); !errors.Is(err, syscall.ECONNRESET) {
			t.Error(err)
		}
		if len(w.n.streams) != 0 {
			t.Errorf("got %d streams left, want 0", len(w.n.streams))
		}
	})
}

// A host without power is silent, and has forgotten its connections when it returns.
func TestHostWithoutPowerIsSilent(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		w.n.Power(right, false)
		w.b.Kill()
		_ = w.x.SetReadDeadline(time.Now().Add(10 * time.Second))
		readError(t, w.x, os.ErrDeadlineExceeded)
		_ = w.x.SetReadDeadline(time.Time{})
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if _, err := w.a.DialContext(ctx, "10.0.0.2:80"); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
		w.n.Power(right, true)
		if _, err := w.a.DialContext(t.Context(), "10.0.0.2:80"); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Error(err)
		}
		write(t, w.x, "do you remember?")
		readError(t, w.x, syscall.ECONNRESET)
	})
}

func TestKilledProcessLosesItsSockets(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		w.a.Kill()
		if _, err := w.a.Listen("10.0.0.1:81"); !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
		if _, err := w.a.DialContext(t.Context(), "10.0.0.2:80"); !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
		if _, err := w.x.Write([]byte("x")); !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
		if _, err := w.n.Start(left).Listen("10.0.0.1:81"); err != nil {
			t.Error(err)
		}
	})
}

func TestListenErrors(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		if _, err := w.b.Listen("10.0.0.2:80"); !errors.Is(err, syscall.EADDRINUSE) {
			t.Error(err)
		}
		if _, err := w.b.Listen("10.0.0.3:80"); !errors.Is(err, syscall.EADDRNOTAVAIL) {
			t.Error(err)
		}
		if _, err := w.b.ListenPacket(netip.MustParseAddrPort("10.0.0.2:80")); err != nil {
			t.Error(err) // UDP does not conflict with the TCP listener
		}
	})
}

func TestPacketsAreLostAtTheConfiguredRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New(1)
		at := netip.AddrPortFrom(right, 7946)
		a, err := n.Start(left).ListenPacket(netip.AddrPortFrom(left, 7946))
		if err != nil {
			t.Fatal(err)
		}
		b, err := n.Start(right).ListenPacket(at)
		if err != nil {
			t.Fatal(err)
		}
		arrived := make(chan int)
		go func() {
			buf, count := make([]byte, 100), 0
			for {
				size, from, err := b.ReadFromUDPAddrPort(buf)
				if err != nil {
					arrived <- count
					return
				}
				if size != 5 || from.Addr() != left {
					t.Errorf("got %d bytes from %v, want 5 from the left host", size, from)
				}
				count++
			}
		}()
		n.Add(Fault{Hits: everywhere, Loss: 0.25})
		for range 1000 {
			if _, err := a.WriteToUDPAddrPort([]byte("hello"), at); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Second)
		_ = b.Close()
		count := <-arrived
		if c := n.Counts(); count < 700 || count > 800 || c.Packets != 1000 || c.PacketsLost != 1000-count {
			t.Errorf("%d packets arrived with the counts %+v, want about 750 of 1000", count, c)
		}
		_ = a.Close()
	})
}

func TestLossDependsOnlyOnTheSeedAndPath(t *testing.T) {
	fates := func(seed uint64, others bool) (lost []bool) {
		n := New(seed)
		n.Add(Fault{Hits: everywhere, Loss: 0.5})
		p, q := n.pathLocked(between(left, right)), n.pathLocked(between(right, left))
		for range 64 {
			_, l := p.delay(&p.packets)
			lost = append(lost, l)
			if others {
				q.delay(&q.packets)
				p.delay(&p.segments)
			}
		}
		return lost
	}
	same := func(a, b []bool) bool {
		for i := range a {
			if a[i] != b[i] {
				return false
			}
		}
		return true
	}
	if !same(fates(1, false), fates(1, true)) {
		t.Error("other traffic changed which packets were lost")
	}
	if same(fates(1, false), fates(2, false)) {
		t.Error("two seeds lost the same packets")
	}
}

func between(from, to netip.Addr) pair {
	return pair{endpoint{ip: from}, endpoint{ip: to}}
}
