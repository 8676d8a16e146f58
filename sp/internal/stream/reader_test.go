package stream

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/conntest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

func testReader(conn net.Conn, raw syscall.RawConn, most int, stall time.Duration) *Reader {
	return NewReader(conn, raw, most, stall, 0, &Counters{})
}

// Messages are returned once and in order, however the input is split and interrupted. Memory that was kept is not
// reused.
func TestReaderModel(t *testing.T) {
	t.Parallel()
	forEachConnKind(t, func(t *testing.T, kind connKind) {
		for _, poll := range []time.Duration{0, 50 * time.Microsecond} {
			if kind.name != "plain" || poll == 0 {
				readerModel(t, kind, poll)
			}
		}
	})
}

func readerModel(t *testing.T, kind connKind, poll time.Duration) {
	n := Rounds(300)
	here, there, raw := kind.pair(t)
	in := testReader(here, raw, 1<<19, time.Minute)
	in.poll.limit = poll
	var helpers sync.WaitGroup
	defer helpers.Wait()
	defer scribbler(&helpers)()
	helpers.Go(func() {
		r := rand.New(rand.NewPCG(1, 10))
		var stream []byte
		for seq := range n {
			size := someSize(r, 1<<19)
			stream = append(stream, conntest.Frame(content(1, uint32(seq), size))...)
			if r.IntN(4) == 0 && seq < n-1 {
				continue
			}
			for len(stream) > 0 {
				k := len(stream)
				switch r.IntN(4) {
				case 0:
					k = min(k, 1+r.IntN(20))
				case 1:
					k = 1 + r.IntN(k)
				}
				if _, err := there.Write(stream[:k]); err != nil {
					t.Error(err)
					return
				}
				stream = stream[k:]
				if r.IntN(30) == 0 {
					time.Sleep(time.Duration(r.IntN(100)) * time.Microsecond)
				}
			}
		}
	})
	var over atomic.Bool
	for range 2 {
		helpers.Go(func() {
			for i := 0; !over.Load(); i++ {
				in.Interrupt()
				if i%3 > 0 {
					time.Sleep(50 * time.Microsecond)
				} else {
					runtime.Gosched()
				}
			}
		})
	}
	defer func() { over.Store(true); _ = here.Close() }()
	testwait.For(t, "the interrupts begin", func() bool {
		in.deadline.Lock()
		defer in.deadline.Unlock()
		return in.interrupted.Load()
	})
	r := rand.New(rand.NewPCG(2, 20))
	var all [][]byte
	interrupts := 0
	for seq := 0; seq < n; {
		b, own, err := in.Next()
		if errors.Is(err, ErrInterrupted) {
			interrupts++
			in.Resume()
			continue
		}
		if err != nil {
			t.Fatalf("message %d of %d, after %d interrupts: %v", seq, n, interrupts, err)
		}
		if s, got, err := checkContent(b); err != nil || s != 1 || int(got) != seq {
			t.Fatalf("got message %d, want %d; error %v", got, seq, err)
		}
		if own != (len(b) > InPlace) {
			t.Fatalf("%d bytes: own = %v, want true only above InPlace", len(b), own)
		}
		if cap(b) != len(b) && !own {
			t.Fatal("the message has spare capacity, so append would overwrite the next one")
		}
		seq++
		switch r.IntN(10) {
		case 0:
			if own {
				in.Keep()
				all = append(all, b)
			}
		default: // handlers may modify the message
			for i := range min(len(b), 64) {
				b[i] = 0xDD
			}
		}
		if len(all) > 30 {
			all = checkKept(t, all)
		}
		if in.Ready() != (in.w-in.r >= wire.LengthSize && int(binary.BigEndian.Uint64(in.chunk[in.r:])) <= in.w-in.r-wire.LengthSize) {
			t.Error("Ready disagrees with the buffer's contents")
		}
	}
	checkKept(t, all)
	if interrupts == 0 {
		t.Error("the reader was never interrupted")
	}
	in.Close()
	if in.chunk != nil || in.large != nil {
		t.Error("the reader holds memory after Close")
	}
	if c := in.stats.MessagesIn.Load(); c != uint64(n) {
		t.Errorf("MessagesIn = %d, want %d", c, n)
	}
}

func checkKept(t *testing.T, all [][]byte) [][]byte {
	t.Helper()
	for _, k := range all {
		if _, _, err := checkContent(k); err != nil {
			t.Fatalf("kept memory was reused: %v", err)
		}
	}
	return all[:0]
}

// A concurrent Interrupt and Resume must not be mistaken for a stall.
func TestReaderResumeAndInterrupt(t *testing.T) {
	t.Parallel()
	forEachConnKind(t, func(t *testing.T, kind connKind) {
		if kind.tiny {
			return
		}
		here, there, raw := kind.pair(t)
		c := &lateDeadline{Conn: here, late: make(chan struct{}), resumed: make(chan struct{})}
		in := testReader(here, raw, 1<<10, time.Minute)
		in.conn = c
		var wg sync.WaitGroup
		in.Interrupt() // the interrupt that Resume clears
		if _, _, err := in.Next(); !errors.Is(err, ErrInterrupted) {
			t.Fatal(err)
		}
		c.armed.Store(true)
		wg.Go(in.Interrupt) // a second interrupt races with Resume
		<-c.late
		wg.Go(func() { in.Resume(); close(c.resumed) })
		wg.Wait()
		go func() { _, _ = there.Write(conntest.Frame([]byte("x"))) }()
		for {
			b, _, err := in.Next()
			if errors.Is(err, ErrInterrupted) {
				in.Resume()
				continue
			}
			if err != nil || string(b) != "x" {
				t.Errorf("got %q, %v, want \"x\"", b, err)
			}
			break
		}
	})
}

// A lateDeadline delays an interrupt's SetReadDeadline until after Resume, unless Resume waits for it.
type lateDeadline struct {
	net.Conn
	armed         atomic.Bool
	late, resumed chan struct{}
}

func (c *lateDeadline) SetReadDeadline(t time.Time) error {
	if t.Equal(longAgo) && c.armed.CompareAndSwap(true, false) {
		close(c.late)
		select {
		case <-c.resumed:
		case <-time.After(100 * time.Millisecond):
		}
	}
	return c.Conn.SetReadDeadline(t)
}

func TestIdleReaderHoldsNoMemory(t *testing.T) {
	forEachConnKind(t, func(t *testing.T, kind connKind) {
		here, there, raw := kind.pair(t)
		in := testReader(here, raw, 1<<20, time.Minute)
		for _, size := range []int{0, 5, InPlace, InPlace + 1, 300_000} {
			go func() {
				_, _ = there.Write(append(conntest.Frame(conntest.Pattern(3)), conntest.Frame(conntest.Pattern(size))...))
			}()
			for _, want := range []int{3, size} {
				if b, _, err := in.Next(); err != nil || !bytes.Equal(b, conntest.Pattern(want)) {
					t.Fatal(err)
				}
			}
			for wait := time.Millisecond; (in.chunk != nil || in.large != nil) && wait < late; wait *= 2 { // retries until the reader has become idle
				time.AfterFunc(wait, in.Interrupt)
				if _, _, err := in.Next(); !errors.Is(err, ErrInterrupted) {
					t.Fatal(err)
				}
				in.Resume()
			}
			if in.chunk != nil || in.large != nil {
				t.Errorf("after %d bytes: holds chunk %v, large %v, want none", size, in.chunk != nil, in.large != nil)
			}
		}
	})
}

// Allocation is proportional to the bytes received, not to the announced length.
func TestReaderAllocatesForReceivedBytesOnly(t *testing.T) {
	const limit = 8 << 20
	forEachConnKind(t, func(t *testing.T, kind connKind) {
		if kind.tiny {
			return
		}
		for _, came := range []int{0, 1, 60_000, 70_000, 200_000, 1 << 20, limit} {
			here, there, raw := kind.pair(t)
			in := testReader(here, raw, limit, time.Minute)
			go func() {
				_, _ = there.Write(binary.BigEndian.AppendUint64(nil, limit))
				_, _ = there.Write(make([]byte, came))
				_ = there.Close()
			}()
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			_, _, err := in.Next()
			runtime.ReadMemStats(&after)
			if came < limit && !errors.Is(err, io.ErrUnexpectedEOF) || came == limit && err != nil {
				t.Fatal(err)
			}
			// The buffer doubles, so all allocations together are twice the last one.
			others := uint64(300 << 10)
			if strings.HasPrefix(kind.name, "tls") {
				others *= 4 // crypto/tls has buffers at both ends
			}
			if got := after.TotalAlloc - before.TotalAlloc; got > uint64(5*came)+others {
				t.Errorf("received %d of %d bytes and allocated %d, over the budget", came, limit, got)
			}
			if in.large != nil && cap(in.large.b) > max(2*came, ChunkSize)+ChunkSize {
				// A large buffer is acceptable if it came from the pool.
				if got := after.TotalAlloc - before.TotalAlloc; got >= uint64(cap(in.large.b)) {
					t.Errorf("received %d of %d bytes, but the buffer holds %d", came, limit, cap(in.large.b))
				}
			}
			in.Close()
		}
	})
}

// A peer may be idle between messages, but within a message only for the stall timeout.
func TestReaderStall(t *testing.T) {
	const stall = 10 * time.Second
	large := conntest.Frame(make([]byte, 5*StallStep))
	for _, test := range []struct {
		name  string
		write func(c net.Conn)
		n     int           // expected number of messages
		after time.Duration // time until the timeout; 0 means EOF, -1 any time
	}{
		{"pauses between", func(c net.Conn) {
			for range 3 {
				time.Sleep(10 * stall)
				_, _ = c.Write(conntest.Frame(conntest.Pattern(100)))
			}
			time.Sleep(10 * stall)
			_ = c.Close()
		}, 3, 0},
		{"trickle of a length", func(c net.Conn) {
			for _, b := range conntest.Frame(nil) {
				time.Sleep(2 * time.Second)
				_, _ = c.Write([]byte{b})
			}
		}, 0, 2*time.Second + stall},
		{"trickle of a body", func(c net.Conn) {
			for _, b := range conntest.Frame(conntest.Pattern(100)) {
				_, _ = c.Write([]byte{b})
				time.Sleep(time.Second)
			}
		}, 0, stall},
		{"trickle after a message", func(c net.Conn) {
			_, _ = c.Write(append(conntest.Frame(conntest.Pattern(9)), 0))
			for range wire.LengthSize - 1 {
				time.Sleep(stall - time.Second)
				_, _ = c.Write([]byte{0})
			}
		}, 1, stall},
		{"large and steady", func(c net.Conn) {
			for b := large; len(b) > 0; b = b[min(len(b), StallStep):] {
				_, _ = c.Write(b[:min(len(b), StallStep)])
				time.Sleep(stall - time.Second)
			}
			_ = c.Close()
		}, 1, 0},
		{"large and slow", func(c net.Conn) {
			for b := large; len(b) > 0; b = b[min(len(b), StallStep/2):] {
				_, _ = c.Write(b[:min(len(b), StallStep/2)])
				time.Sleep(stall - time.Second)
			}
		}, 0, -1},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				here, there := net.Pipe()
				in := testReader(here, nil, 1<<20, stall)
				var writing sync.WaitGroup
				writing.Go(func() { test.write(there) })
				began := time.Now()
				n := 0
				var err error
				for err == nil {
					if _, _, err = in.Next(); err == nil {
						n++
					}
				}
				took := time.Since(began)
				if n != test.n {
					t.Errorf("%d messages, want %d", n, test.n)
				}
				switch {
				case test.after == 0 && !errors.Is(err, io.EOF),
					test.after != 0 && !errors.Is(err, os.ErrDeadlineExceeded),
					test.after > 0 && took != test.after:
					t.Errorf("Next failed after %v with %v, want %v (0: EOF, otherwise a timeout)", took, err, test.after)
				}
				_ = here.Close()
				_ = there.Close()
				writing.Wait()
			})
		})
	}
}

func TestReaderStallOnSocket(t *testing.T) {
	t.Parallel()
	const stall = 50 * time.Millisecond
	here, there := loopback(t)
	in := testReader(here, RawConn(here), 1<<20, stall)
	var over atomic.Bool
	go func() {
		_, _ = there.Write(conntest.Frame([]byte("a")))
		time.Sleep(3 * stall)
		_, _ = there.Write(conntest.Frame([]byte("b")))
		time.Sleep(3 * stall)
		for _, b := range conntest.Frame(conntest.Pattern(100_000)) {
			if over.Load() {
				return
			}
			_, _ = there.Write([]byte{b})
			time.Sleep(stall / 10)
		}
	}()
	for _, want := range []string{"a", "b"} {
		if b, _, err := in.Next(); err != nil || string(b) != want {
			t.Fatalf("got %q, %v, want %q", b, err, want)
		}
	}
	_, _, err := in.Next()
	over.Store(true)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error(err)
	}
}
