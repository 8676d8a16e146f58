package sp

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/xpull"
	"go.nanomsg.org/mangos/v3/protocol/xpush"
	_ "go.nanomsg.org/mangos/v3/transport/inproc"
	_ "go.nanomsg.org/mangos/v3/transport/ipc"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

const waitLimit = testwait.Limit

func quietSettings(info wire.Protocol) *settings {
	cfg, err := Config{Logger: slog.New(slog.DiscardHandler)}.normalized()
	if err != nil {
		panic(err)
	}
	return newSettings(cfg, info, cfg.MaxMessage, &counters{}, ratelog.New(cfg.Logger))
}

// foreignURL returns an unused address for one of mangos' transports other than tcp.
func foreignURL(t *testing.T, scheme string) string {
	switch scheme {
	case "inproc":
		return "inproc://" + t.Name()
	case "ipc":
		dir, err := os.MkdirTemp("", "sp") // Unix socket paths must be short
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		return "ipc://" + filepath.Join(dir, "s")
	default:
		return "ws://" + freeport.Addr(t) + "/sp"
	}
}

// foreignPair returns both ends of a connection over a mangos transport, each wrapped in a foreignConn.
func foreignPair(t *testing.T, url string) (here, there *foreignConn) {
	t.Helper()
	_, accepted := serveForeign(t, url, quietSettings(wire.Pull))
	return connectForeign(t, url).conn.(*foreignConn), (<-accepted).conn.(*foreignConn)
}

func serveForeign(t *testing.T, url string, set *settings) (*listener, <-chan *pipe) {
	t.Helper()
	a, _ := parseURL(url, true, nil)
	ln, err := newForeignSocket(set.info).listen(a, set)
	if err != nil {
		t.Fatal(err)
	}
	var all []*pipe
	accepted := make(chan *pipe, 10)
	l := serve(ln, set, func(p *pipe) { all = append(all, p); accepted <- p })
	t.Cleanup(func() {
		l.close()
		for _, p := range all {
			_ = p.Close()
		}
		if l.isUsed() {
			t.Error("slots are still in use after the test")
		}
	})
	return l, accepted
}

func connectForeign(t *testing.T, url string) *pipe {
	t.Helper()
	a, _ := parseURL(url, false, nil)
	p, err := quietSettings(wire.Push).connect(t.Context(), a)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Close() })
	return p
}

// A stream of frames arrives unchanged wherever the writes and reads split it.
func TestForeignStream(t *testing.T) {
	for _, scheme := range []string{"inproc", "ipc"} {
		t.Run(scheme, func(t *testing.T) {
			here, there := foreignPair(t, foreignURL(t, scheme))
			var stream []byte
			for i := range 200 {
				n := []int{0, 1, 7, 8, 63, 64, 1000, 65536, 70000}[i%9]
				stream = append(stream, length(n)...)
				stream = append(stream, bytes.Repeat([]byte{byte(i)}, n)...)
			}
			var wg sync.WaitGroup
			wg.Go(func() {
				r := rand.New(rand.NewPCG(1, 2))
				for rest := stream; len(rest) > 0; {
					n := min(len(rest), 1+r.IntN(1<<r.IntN(18)))
					if k, err := here.Write(rest[:n]); k != n || err != nil {
						t.Errorf("wrote %d of %d, %v", k, n, err)
						return
					}
					rest = rest[n:]
				}
			})
			got := make([]byte, 0, len(stream))
			r := rand.New(rand.NewPCG(3, 4))
			_ = there.SetReadDeadline(time.Now().Add(waitLimit))
			for len(got) < len(stream) {
				b := make([]byte, 1+r.IntN(1<<r.IntN(18)))
				n, err := there.Read(b)
				if err != nil {
					t.Fatal(err)
				}
				got = append(got, b[:n]...)
			}
			wg.Wait()
			if !bytes.Equal(got, stream) {
				t.Error("the received stream differs from the sent one")
			}
			if here.RemoteAddr() == nil || there.RemoteAddr().String() == "" {
				t.Errorf("remote addresses = %v, %v, want both set", here.RemoteAddr(), there.RemoteAddr())
			}
		})
	}
}

func length(n int) []byte {
	b := make([]byte, wire.LengthSize)
	for i := range 8 {
		b[7-i] = byte(n >> (8 * i))
	}
	return b
}

func TestForeignConnDropsPartialMessage(t *testing.T) {
	here, there := foreignPair(t, "inproc://"+t.Name())
	if n, err := here.Write(append(length(100), make([]byte, 99)...)); n != 107 || err != nil {
		t.Fatalf("Write = %d, %v, want 107, nil", n, err)
	}
	_ = here.Close()
	_ = there.SetReadDeadline(time.Now().Add(waitLimit))
	if n, err := there.Read(make([]byte, 10)); n != 0 || err != io.EOF {
		t.Errorf("Read = %d, %v, want 0, EOF", n, err)
	}
}

func TestForeignDeadlines(t *testing.T) {
	here, there := foreignPair(t, "inproc://"+t.Name())
	_ = there.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
	for range 2 { // the deadline stays in effect
		if _, err := there.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Read = %v, want ErrDeadlineExceeded", err)
		}
	}
	// A new deadline interrupts a blocked Read.
	_ = there.SetReadDeadline(time.Time{})
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, err := there.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("blocked Read = %v, want ErrDeadlineExceeded", err)
		}
	})
	time.AfterFunc(5*time.Millisecond, func() { _ = there.SetReadDeadline(time.Unix(1, 0)) })
	wg.Wait()
	// Clearing the deadline makes the connection usable again without loss.
	_ = there.SetReadDeadline(time.Time{})
	if _, err := here.Write(append(length(2), "hi"...)); err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 10)
	if _, err := io.ReadFull(there, b); err != nil || string(b[8:]) != "hi" {
		t.Errorf("read %q, %v, want a frame with \"hi\"", b, err)
	}

	// The reader prefetches one message. Further writes block while it does not read.
	_, err := here.Write(length(0)) // without a deadline, which would close the pipe if this is slow
	if err != nil {
		t.Fatal(err)
	}
	written := 1
	for err == nil && written < 100 {
		_ = here.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
		n := 0
		if n, err = here.Write(length(0)); n == wire.LengthSize {
			written++
		}
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) || written > 3 {
		t.Errorf("wrote %d messages, then %v, want at most 3, then ErrDeadlineExceeded", written, err)
	}
	if _, err := here.Write(length(0)); err == nil {
		t.Error("Write succeeded after an earlier Write timed out")
	}
}

// Close unblocks Read on both sides, also after CloseWrite.
func TestForeignClose(t *testing.T) {
	for _, closeWrite := range []bool{false, true} {
		t.Run(fmt.Sprint(closeWrite), func(t *testing.T) {
			here, there := foreignPair(t, "inproc://"+t.Name())
			var wg sync.WaitGroup
			wg.Go(func() {
				want := net.ErrClosed
				if closeWrite {
					want = io.EOF
				}
				if _, err := here.Read(make([]byte, 1)); !errors.Is(err, want) {
					t.Errorf("local Read = %v, want %v", err, want)
				}
			})
			wg.Go(func() {
				if _, err := there.Read(make([]byte, 1)); err != io.EOF {
					t.Errorf("remote Read = %v, want EOF", err)
				}
			})
			if closeWrite {
				_ = here.CloseWrite()
			}
			_ = here.Close()
			wg.Wait()
			if _, err := here.Write(length(0)); err == nil {
				t.Error("Write succeeded after Close")
			}
		})
	}
}

// A pipe over a foreignConn interoperates with stock mangos. An oversized message fails the read even if the
// transport has no size limit.
func TestForeignConnInteropWithStockMangos(t *testing.T) {
	for _, scheme := range []string{"inproc", "ipc"} {
		t.Run(scheme, func(t *testing.T) {
			url := foreignURL(t, scheme)
			stock, err := xpull.NewSocket()
			if err != nil {
				t.Fatal(err)
			}
			defer stock.Close()
			_ = stock.SetOption(mangos.OptionRecvDeadline, waitLimit)
			if err := stock.Listen(url); err != nil {
				t.Fatal(err)
			}
			set := quietSettings(wire.Pull)
			set.maxFrame = 1000
			p := connectForeign(t, url)
			m := mangos.NewMessage(0)
			m.Body = append(m.Body, "hello"...)
			if err := (mangosPipe{p}).Send(m); err != nil {
				t.Fatal(err)
			}
			if m, err := stock.RecvMsg(); err != nil || string(m.Body) != "hello" {
				t.Errorf("RecvMsg = %v, %v, want \"hello\"", m, err)
			}
			_ = p.Close()

			// Now the stock socket sends.
			l, accepted := serveForeign(t, foreignURL(t, scheme)+"2", set)
			push, err := xpush.NewSocket()
			if err != nil {
				t.Fatal(err)
			}
			defer push.Close()
			if err := push.Dial(l.url); err != nil {
				t.Fatal(err)
			}
			p = <-accepted
			if err := push.Send(make([]byte, 1000)); err != nil {
				t.Fatal(err)
			}
			if b, _, err := p.in.Next(); err != nil || len(b) != 1000 {
				t.Errorf("got %d bytes, %v, want 1000 bytes", len(b), err)
			}
			if err := push.Send(make([]byte, 1001)); err != nil {
				t.Fatal(err)
			}
			if _, _, err := p.in.Next(); err == nil || scheme == "inproc" && !errors.Is(err, ErrOversized) {
				t.Errorf("oversized message: got %v, want an error (ErrOversized on inproc)", err)
			}
			_ = p.Close()
		})
	}
}

// A listener on a mangos transport enforces connection limits and calls Identify.
func TestForeignListenerEnforcesLimits(t *testing.T) {
	set := quietSettings(wire.Pull)
	set.MaxPipes, set.MaxPerPeer = 100, 2
	name := "node2"
	set.Identify = func(_ context.Context, c ConnInfo) (string, error) {
		if name == "" {
			return "", errors.New("nobody")
		}
		if c.Dialed || c.TLS != nil || c.Remote.Network() != "inproc" {
			t.Errorf("ConnInfo = %+v, want an accepted inproc connection without TLS", c)
		}
		return name, nil
	}
	l, accepted := serveForeign(t, "inproc://"+t.Name(), set)
	dials := uint64(0)
	push, err := xpush.NewSocket()
	if err != nil {
		t.Fatal(err)
	}
	defer push.Close()
	_ = push.SetOption(mangos.OptionReconnectTime, time.Hour)
	dial := func() {
		if err := push.Dial(l.url); err != nil {
			t.Fatal(err)
		}
		dials++
		testwait.For(t, "the listener decides", func() bool {
			st := set.stats.snapshot()
			return st.Accepted+st.Refused+st.Unidentified == dials
		})
	}
	for range 3 {
		dial()
	}
	name = ""
	dial()
	st := set.stats.snapshot()
	if n, _ := l.slots.Count(); n != 2 || st.Accepted != 2 || st.Refused != 1 || st.OverPerPeer != 1 || st.Unidentified != 1 {
		t.Errorf("%d pipes, stats = %+v, want 2 pipes, Accepted 2, Refused 1, OverPerPeer 1 and Unidentified 1", n, st)
	}
	if v, err := (mangosPipe{<-accepted}).GetOption(OptionPeerName); v != "node2" || err != nil {
		t.Errorf("OptionPeerName = %v, %v, want node2", v, err)
	}
}

// A dial returns when its context expires even if the transport is still blocked. The error's done channel closes
// when the transport returns.
func TestForeignDialReturnsWhenContextExpires(t *testing.T) {
	set := quietSettings(wire.Pull)
	if _, err := dialForeign(context.Background(), address{scheme: "inproc", rest: "nobody", foreign: true}, set); !errors.Is(err, mangos.ErrConnRefused) {
		t.Errorf("no listener: got %v, want ErrConnRefused", err)
	}
	mute, err := net.Listen("unix", strings.TrimPrefix(foreignURL(t, "ipc"), "ipc://"))
	if err != nil {
		t.Skip(err)
	}
	defer mute.Close()
	letGo := make(chan struct{})
	go func() {
		c, err := mute.Accept()
		if err == nil {
			<-letGo
			_ = c.Close() // unblocks mangos, whose Dial takes no context
		}
	}()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
	defer cancel()
	began := time.Now()
	_, err = dialForeign(ctx, address{scheme: "ipc", rest: mute.Addr().String(), foreign: true}, set)
	late, ok := errors.AsType[*abandonedDial](err)
	if !ok || !errors.Is(err, context.DeadlineExceeded) || time.Since(began) > waitLimit {
		t.Fatalf("dial = %v, want a timely abandonedDial that wraps DeadlineExceeded", err)
	}
	if await.IsClosed(late.done) {
		t.Error("done is closed while the transport is still dialing")
	}
	close(letGo)
	<-late.done
}
