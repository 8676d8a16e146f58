package stream

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"slices"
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

// late is the timeout for operations that normally take milliseconds.
const late = testwait.Limit

func loopback(t testing.TB) (here, there *net.TCPConn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	a, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	b, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = a.Close(); _ = b.Close() })
	return a.(*net.TCPConn), b.(*net.TCPConn)
}

// A connKind is a type of connection on which readers and writers are tested.
type connKind struct {
	name string
	tiny bool // whether the socket buffers are small
	pair func(t testing.TB) (here, there net.Conn, raw syscall.RawConn)
}

var connKinds = []connKind{
	{"plain", false, func(t testing.TB) (net.Conn, net.Conn, syscall.RawConn) {
		a, b := net.Pipe()
		t.Cleanup(func() { _ = a.Close(); _ = b.Close() })
		return a, b, nil
	}},
	{"raw", false, func(t testing.TB) (net.Conn, net.Conn, syscall.RawConn) {
		a, b := loopback(t)
		return a, b, RawConn(a)
	}},
	{"tiny", true, func(t testing.TB) (net.Conn, net.Conn, syscall.RawConn) {
		a, b := loopback(t)
		_ = a.SetWriteBuffer(4 << 10)
		_ = b.SetReadBuffer(256 << 10) // a window below one loopback segment would add 200 ms per write
		return a, b, RawConn(a)
	}},
	{"tls", false, func(t testing.TB) (net.Conn, net.Conn, syscall.RawConn) {
		a, b := loopback(t)
		ours, theirs := tlsOver(t, a, b)
		return ours, theirs, RawConn(ours)
	}},
	{"tls plain", false, func(t testing.TB) (net.Conn, net.Conn, syscall.RawConn) {
		a, b := loopback(t)
		ours, theirs := tlsOver(t, a, b)
		return ours, theirs, nil
	}},
	{"tls tiny", true, func(t testing.TB) (net.Conn, net.Conn, syscall.RawConn) {
		a, b := loopback(t)
		_ = a.SetWriteBuffer(4 << 10)
		_ = b.SetReadBuffer(256 << 10)
		ours, theirs := tlsOver(t, a, b)
		return ours, theirs, RawConn(ours)
	}},
}

func forEachConnKind(t *testing.T, test func(t *testing.T, kind connKind)) {
	for _, w := range connKinds {
		t.Run(w.name, func(t *testing.T) { test(t, w) })
	}
}

// testWriter returns a Writer that closes conn on failure, as a pipe's Writer does.
func testWriter(conn net.Conn, raw syscall.RawConn, limit int, stall time.Duration) *Writer {
	return NewWriter(conn, raw, limit, stall, &Counters{}, func(error) { _ = conn.Close() })
}

// endForTest closes the Writer and its connection, as closing a pipe does.
func (w *Writer) endForTest() {
	w.Close(net.ErrClosed)
	_ = w.conn.Close()
	w.Wait()
}

// content returns the deterministic body of a sender's message seq. It is at least 9 bytes long.
func content(sender byte, seq uint32, size int) []byte {
	b := make([]byte, max(size, 9))
	b[0] = sender
	binary.BigEndian.PutUint32(b[1:], seq)
	binary.BigEndian.PutUint32(b[5:], uint32(len(b)))
	at := (int(sender)*977 + int(seq)*61) % 65521
	for to := b[9:]; len(to) > 0; at = 0 {
		to = to[copy(to, noise[at:]):]
	}
	return b
}

// noise is filler data whose length is deliberately not a power of two.
var noise = func() []byte {
	b := make([]byte, 1<<17+13)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(b)
	return b
}()

func checkContent(b []byte) (sender byte, seq uint32, err error) {
	if len(b) < 9 {
		return 0, 0, fmt.Errorf("a message of %d bytes", len(b))
	}
	sender, seq = b[0], binary.BigEndian.Uint32(b[1:])
	if want := content(sender, seq, len(b)); !bytes.Equal(b, want) {
		i := 0
		for b[i] == want[i] {
			i++
		}
		return 0, 0, fmt.Errorf("message %d of sender %d, %d bytes: wrong from byte %d on: % x", seq, sender, len(b), i, b[i:min(i+8, len(b))])
	}
	return sender, seq, nil
}

// someSize returns a random size, biased towards the buffer thresholds of Reader and Writer.
func someSize(r *rand.Rand, most int) int {
	var n int
	switch r.IntN(12) {
	case 0:
		n = InPlace - wire.LengthSize - 2 + r.IntN(12)
	case 1:
		n = InPlace - 2 + r.IntN(5)
	case 2:
		n = ChunkSize - wire.LengthSize - 2 + r.IntN(12)
	case 3:
		n = r.IntN(4 * ChunkSize)
	case 4, 5:
		n = r.IntN(InPlace)
	default:
		n = r.IntN(300)
	}
	return min(n, most)
}

// splitRandomly splits b at random offsets and returns copies of the parts.
func splitRandomly(r *rand.Rand, b []byte) [][]byte {
	var parts [][]byte
	for len(b) > 0 {
		n := len(b)
		if len(parts) < 5 && r.IntN(2) == 0 {
			n = r.IntN(len(b) + 1)
		}
		parts = append(parts, bytes.Clone(b[:n]))
		b = b[n:]
	}
	return parts
}

// scribbler keeps overwriting pooled buffers, which exposes any use of a buffer after its release.
func scribbler(wg *sync.WaitGroup) (stop func()) {
	var ended atomic.Bool
	wg.Go(func() {
		r := rand.New(rand.NewPCG(3, 4))
		for !ended.Load() {
			c := GetChunk()
			at := r.IntN(ChunkSize - 4096)
			for i := range c[at : at+4096] {
				c[at+i] = 0xEE
			}
			PutChunk(c)
			b := getBody(1 << r.IntN(19))
			for i := range b.b[:4096] {
				b.b[i] = 0xEE
			}
			putBody(b)
			time.Sleep(50 * time.Microsecond) // avoids occupying a whole CPU
		}
	})
	return func() { ended.Store(true) }
}

// readSome reads n frames from conn, using reads of random size.
func readSome(r *rand.Rand, conn io.Reader, n int, frame func(b []byte) error) error {
	var buf []byte
	step := make([]byte, 128<<10)
	for n > 0 {
		most := 1 << r.IntN(18)
		k, err := conn.Read(step[:1+r.IntN(most)])
		buf = append(buf, step[:k]...)
		for len(buf) >= wire.LengthSize {
			size := binary.BigEndian.Uint64(buf)
			if size > 64<<20 {
				return fmt.Errorf("a length of %#x", size)
			}
			if uint64(len(buf)-wire.LengthSize) < size {
				break
			}
			if err := frame(buf[wire.LengthSize : wire.LengthSize+size]); err != nil {
				return err
			}
			n--
			buf = buf[wire.LengthSize+size:]
		}
		if err != nil && n > 0 {
			return fmt.Errorf("%d frames are missing: %w", n, err)
		}
		if r.IntN(8) == 0 {
			runtime.Gosched()
		}
	}
	if len(buf) > 0 {
		return fmt.Errorf("%d bytes more than were sent", len(buf))
	}
	return nil
}

// For any mix of senders, sizes, parts and urgencies, each message is written once, in its sender's order, with the
// contents it had when Send was called.
func TestWriterModel(t *testing.T) {
	t.Parallel()
	forEachConnKind(t, func(t *testing.T, kind connKind) {
		for round := range Rounds(1) {
			writerModel(t, kind, uint64(round))
		}
	})
}

func writerModel(t *testing.T, kind connKind, seed uint64) {
	senders, each, most, limit := 4, testwait.Size(40, 200), 1<<20, 1<<18
	if kind.tiny {
		each, most = each/5, 40<<10
	}
	here, there, raw := kind.pair(t)
	w := testWriter(here, raw, limit, 0)
	defer w.endForTest()
	var helpers sync.WaitGroup
	defer helpers.Wait()
	defer scribbler(&helpers)()
	var wg sync.WaitGroup
	var left atomic.Int32
	left.Store(int32(senders))
	for s := range senders {
		wg.Go(func() {
			defer left.Add(-1)
			r := rand.New(rand.NewPCG(seed, uint64(s)))
			unflushed := false
			for seq := range each {
				body := content(byte(s), uint32(seq), someSize(r, most))
				parts := splitRandomly(r, body)
				var head []byte
				if r.IntN(2) == 0 {
					head, parts = parts[0], parts[1:]
				}
				if len(head) > InPlace { // no role uses a large head
					head, parts = nil, slices.Insert(parts, 0, head)
				}
				u := Urgency(r.IntN(4))
				if _, err := w.Send(t.Context(), time.Time{}, u, head, parts...); err != nil {
					t.Errorf("sender %d: %v", s, err)
					return
				}
				clear(head)
				for _, p := range parts {
					clear(p)
				}
				if unflushed = unflushed || u == Deferred; unflushed && r.IntN(3) == 0 {
					w.Flush()
					unflushed = false
				}
				if r.IntN(20) == 0 {
					time.Sleep(time.Duration(r.IntN(300)) * time.Microsecond) // lets the writer go idle
				}
			}
			w.Flush()
		})
	}
	wg.Go(func() { // imitates readBatch
		for left.Load() > 0 {
			w.Collecting.Store(true)
			runtime.Gosched()
			w.Collecting.Store(false)
			w.Flush()
			time.Sleep(20 * time.Microsecond)
		}
		w.Flush()
	})
	next := make([]uint32, senders)
	_ = there.SetReadDeadline(time.Now().Add(2 * late))
	err := readSome(rand.New(rand.NewPCG(seed, 99)), there, senders*each, func(b []byte) error {
		s, seq, err := checkContent(b)
		if err != nil {
			return err
		}
		if int(s) >= senders || seq != next[s] {
			return fmt.Errorf("message %d of sender %d", seq, s)
		}
		next[s]++
		return nil
	})
	if err != nil {
		t.Error(err)
		w.endForTest() // unblocks the senders
	}
	wg.Wait()
	if err != nil {
		return
	}
	if err := w.Drain(t.Context()); err != nil {
		t.Error(err)
	}
	if n, b := w.Pending(); n != 0 || b != 0 || w.queuedLocked() != 0 || w.reserved != 0 || len(w.claims) != 0 {
		t.Errorf("after Drain: %d messages, %d bytes, %d queued, %d reserved, %d claims, want all 0", n, b, w.queuedLocked(), w.reserved, len(w.claims))
	}
	if n := w.stats.MessagesOut.Load(); n != uint64(senders*each) {
		t.Errorf("MessagesOut = %d, want %d", n, senders*each)
	}
	testwait.For(t, "the writer is idle", func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return !w.busy && w.tail == nil
	})
}

// A single message is written without waiting for another.
func TestWriterLoneMessage(t *testing.T) {
	t.Parallel()
	sizes := []int{0, 1, InPlace - wire.LengthSize, InPlace - wire.LengthSize + 1, InPlace, InPlace + 1, ChunkSize - 4, ChunkSize, 3 * ChunkSize}
	forEachConnKind(t, func(t *testing.T, kind connKind) {
		here, there, raw := kind.pair(t)
		w := testWriter(here, raw, 1<<20, 0)
		defer w.endForTest()
		_ = there.SetReadDeadline(time.Now().Add(2 * late))
		for _, size := range sizes {
			if kind.tiny && size > testwait.Size(InPlace-wire.LengthSize, ChunkSize) {
				continue
			}
			for _, u := range []Urgency{Immediate, Coalesced, Streaming, Deferred} {
				for _, collecting := range []bool{false, true} {
					for _, soon := range []bool{false, true} {
						if !soon { // as after an idle period
							w.mu.Lock()
							w.idleSince = 0
							w.mu.Unlock()
						}
						w.Collecting.Store(collecting)
						body := conntest.Pattern(size)
						parts := [][]byte{bytes.Clone(body[:size/3]), bytes.Clone(body[size/3:])}
						got := make(chan []byte, 1)
						go func() {
							b := make([]byte, wire.LengthSize+size)
							_, _ = io.ReadFull(there, b)
							got <- b
						}()
						if _, err := w.Send(t.Context(), time.Time{}, u, nil, parts...); err != nil {
							t.Fatal(err)
						}
						clear(parts[0])
						clear(parts[1])
						lent := raw != nil && size-size/3 > InPlace
						if (u == Deferred || u <= Coalesced && collecting) && !lent {
							if n, _ := w.Pending(); n != 1 {
								t.Fatalf("%d bytes, urgency %d: the message was written before Flush", size, u)
							}
							w.Collecting.Store(false)
							w.Flush()
						}
						select {
						case b := <-got:
							if !bytes.Equal(b, conntest.Frame(body)) {
								t.Fatalf("%d bytes, urgency %d: received different bytes", size, u)
							}
						case <-time.After(late):
							t.Fatalf("%d bytes, urgency %d, collecting %v: the message was never written", size, u, collecting)
						}
						testwait.For(t, "the writer is idle", func() bool { w.mu.Lock(); defer w.mu.Unlock(); return !w.busy })
					}
				}
			}
		}
	})
}

// Deferred messages are flushed when a sender waits for capacity or calls Drain.
func TestWriterFlushesDeferredMessagesWhenFull(t *testing.T) {
	forEachConnKind(t, func(t *testing.T, kind connKind) {
		here, there, raw := kind.pair(t)
		w := testWriter(here, raw, 100, 0)
		defer w.endForTest()
		go func() { _, _ = io.Copy(io.Discard, there) }()
		ctx, cancel := context.WithTimeout(t.Context(), late)
		defer cancel()
		for range 20 {
			if _, err := w.Send(ctx, time.Time{}, Deferred, nil, make([]byte, 60)); err != nil {
				t.Fatal(err)
			}
		}
		if err := w.Drain(ctx); err != nil {
			t.Fatal(err)
		}
	})
}

// The queue holds at most limit bytes, or one larger message. Waiting senders are served in order, and a cancelled
// sender reserves nothing.
func TestWriterQueueLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		w := testWriter(here, nil, 1000, 0)
		var mu sync.Mutex
		var order []int
		var errs = map[int]error{}
		send := func(ctx context.Context, deadline time.Time, id, size int) {
			go func() {
				_, err := w.Send(ctx, deadline, Streaming, nil, make([]byte, size-wire.LengthSize))
				mu.Lock()
				order = append(order, id)
				errs[id] = err
				mu.Unlock()
			}()
			synctest.Wait()
		}
		errOf := func(id int) error {
			mu.Lock()
			defer mu.Unlock()
			return errs[id]
		}
		check := func(want ...int) {
			t.Helper()
			synctest.Wait()
			mu.Lock()
			defer mu.Unlock()
			if !slices.Equal(order, want) {
				t.Fatalf("finished sends = %v, want %v", order, want)
			}
		}
		read := func(n int) {
			_, _ = io.CopyN(io.Discard, there, int64(n))
			synctest.Wait()
		}
		bg := t.Context()
		send(bg, time.Time{}, 0, 5000) // over the limit, but the queue is empty
		send(bg, time.Time{}, 1, 10)
		check(0)
		read(4999)
		// A write of up to StallStep bytes frees its capacity only when it completes.
		check(0)
		read(1)
		check(0, 1)
		send(bg, time.Time{}, 2, 990)
		check(0, 1, 2)
		ctx, cancel := context.WithCancel(bg)
		send(ctx, time.Time{}, 3, 500)
		send(bg, time.Now().Add(time.Second), 4, 600)
		send(bg, time.Time{}, 5, 1000)
		send(bg, time.Time{}, 6, 10)
		send(bg, time.Time{}, 7, 8)
		check(0, 1, 2)
		cancel()
		check(0, 1, 2, 3)
		if !errors.Is(errOf(3), context.Canceled) {
			t.Errorf("send 3 = %v, want context.Canceled", errOf(3))
		}
		began := time.Now()
		time.Sleep(time.Second)
		check(0, 1, 2, 3, 4)
		if took := time.Since(began); !errors.Is(errOf(4), context.DeadlineExceeded) || took != time.Second {
			t.Errorf("send 4 = %v after %v, want DeadlineExceeded after 1s", errOf(4), took)
		}
		read(10) // 990 bytes remain queued, so 5 does not fit, and 6 and 7 must not overtake it
		check(0, 1, 2, 3, 4)
		read(990)
		check(0, 1, 2, 3, 4, 5)
		read(1000)
		mu.Lock()
		slices.Sort(order) // 6 and 7 were granted together
		mu.Unlock()
		check(0, 1, 2, 3, 4, 5, 6, 7)
		read(18)
		if w.reserved != 0 || len(w.claims) != 0 || w.queuedLocked() != 0 {
			t.Errorf("%d reserved, %d claims, %d queued, want all 0", w.reserved, len(w.claims), w.queuedLocked())
		}
		mu.Lock()
		order = nil
		mu.Unlock()
		// A cancelled sender unblocks the senders behind it.
		send(bg, time.Time{}, 8, 900)
		check(8)
		ctx, cancel = context.WithCancel(bg)
		send(ctx, time.Time{}, 9, 200)
		send(bg, time.Time{}, 10, 100)
		mu.Lock()
		order = nil
		mu.Unlock()
		cancel()
		synctest.Wait()
		mu.Lock()
		slices.Sort(order)
		mu.Unlock()
		check(9, 10)
		if !errors.Is(errOf(9), context.Canceled) || errOf(10) != nil {
			t.Errorf("send 9 = %v and send 10 = %v, want context.Canceled and nil", errOf(9), errOf(10))
		}
		// Close fails all waiting senders.
		send(bg, time.Time{}, 11, 900)
		send(bg, time.Time{}, 12, 900)
		w.endForTest()
		synctest.Wait()
		if errOf(11) == nil || errOf(12) == nil || w.reserved != 0 || len(w.claims) != 0 {
			t.Errorf("after Close: sends = %v, %v, %d reserved, %d claims, want two errors, 0 and 0", errOf(11), errOf(12), w.reserved, len(w.claims))
		}
		if n, _ := w.Pending(); n != 2 {
			t.Errorf("%d messages pending, want 2", n)
		}
		_ = there.Close()
	})
}

// After StopAccepting, every waiting sender fails with ErrClosing as the queue drains.
func TestStopAcceptingFailsWaitingSenders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		w := testWriter(here, nil, 100, 0)
		if _, err := w.Send(t.Context(), time.Time{}, Streaming, nil, make([]byte, 92)); err != nil {
			t.Fatal(err)
		}
		var shut atomic.Int32
		for range 3 {
			go func() {
				if _, err := w.Send(t.Context(), time.Time{}, Streaming, nil, make([]byte, 92)); errors.Is(err, ErrClosing) {
					shut.Add(1)
				}
			}()
		}
		synctest.Wait()
		w.StopAccepting()
		_, _ = io.CopyN(io.Discard, there, 100)
		synctest.Wait()
		if n := shut.Load(); n != 3 {
			t.Errorf("%d senders got ErrClosing, want 3", n)
		}
		w.endForTest()
		_ = there.Close()
	})
}

// When many senders wait and are cancelled at random, the limit holds and no capacity leaks.
func TestWriterLeaksNoCapacity(t *testing.T) {
	forEachConnKind(t, func(t *testing.T, kind connKind) {
		const limit, most = 20 << 10, 8 << 10
		here, there, raw := kind.pair(t)
		w := testWriter(here, raw, limit, 0)
		defer w.endForTest()
		var got atomic.Int64
		var reader sync.WaitGroup
		reader.Go(func() {
			r := rand.New(rand.NewPCG(5, 6))
			b := make([]byte, 16<<10)
			for {
				n, err := there.Read(b[:1+r.IntN(len(b)-1)])
				got.Add(int64(n))
				if err != nil {
					return
				}
			}
		})
		var sent atomic.Int64
		var wg sync.WaitGroup
		for s := range 8 {
			wg.Go(func() {
				r := rand.New(rand.NewPCG(7, uint64(s)))
				for i := range 150 {
					ctx, cancel := context.WithCancel(t.Context())
					var deadline time.Time
					switch i % 4 {
					case 0:
						go cancel()
					case 1:
						deadline = time.Now().Add(time.Duration(r.IntN(200)) * time.Microsecond)
					}
					size := r.IntN(most)
					_, err := w.Send(ctx, deadline, Urgency(r.IntN(4)), nil, make([]byte, size))
					switch {
					case err == nil:
						sent.Add(int64(size + wire.LengthSize))
					case i%4 == 0 && errors.Is(err, context.Canceled), i%4 == 1 && errors.Is(err, context.DeadlineExceeded):
					default:
						t.Errorf("Send: %v", err)
					}
					cancel()
					w.mu.Lock()
					if q := w.queuedLocked() + w.reserved; q > limit || q < 0 || w.reserved < 0 {
						t.Errorf("%d queued, %d reserved, want a total from 0 to %d", w.queuedLocked(), w.reserved, limit)
					}
					w.mu.Unlock()
				}
			})
		}
		wg.Wait()
		if err := w.Drain(t.Context()); err != nil {
			t.Error(err)
		}
		testwait.For(t, "all has come", func() bool { return got.Load() == sent.Load() })
		w.mu.Lock()
		if w.reserved != 0 || len(w.claims) != 0 {
			t.Errorf("%d reserved, %d claims, want 0", w.reserved, len(w.claims))
		}
		w.mu.Unlock()
		w.endForTest()
		reader.Wait()
	})
}

var errBroken = errors.New("broken")

// A brokenConn fails after accepting left bytes. If nearEnd is set, it fails near the end of the message that
// contains that offset instead.
type brokenConn struct {
	net.Conn // nil
	out      bytes.Buffer
	left     int
	slow     bool
	nearEnd  bool
	by       int // offset of the failure from the message's end
	frame    int // offset of the message being written
}

// aim sets the failure offset once the length of the target message is known.
func (c *brokenConn) aim(b []byte) {
	all := append(bytes.Clone(c.out.Bytes()), b...)
	for c.nearEnd && len(all) >= c.frame+wire.LengthSize {
		next := c.frame + wire.LengthSize + int(binary.BigEndian.Uint64(all[c.frame:]))
		if next > c.out.Len()+c.left {
			c.left, c.nearEnd = next+c.by-c.out.Len(), false
			return
		}
		c.frame = next
	}
}

func (*brokenConn) Close() error { return nil }

func (c *brokenConn) Write(b []byte) (int, error) {
	if c.slow {
		runtime.Gosched()
	}
	c.aim(b)
	n := len(b)
	if c.left -= n; c.left < 0 && !c.nearEnd {
		n += c.left
		c.left = 0
	}
	_, _ = c.out.Write(b[:n])
	if n < len(b) {
		return n, errBroken
	}
	return n, nil
}

// Wherever the connection breaks, each accepted message is either written completely or returned by Unsent.
func TestWriterAccountsForMessagesAfterWriteError(t *testing.T) {
	t.Parallel()
	forEachConnKind(t, func(t *testing.T, kind connKind) {
		n := 60
		if kind.tiny {
			n = 8
		}
		for round := range Rounds(n) {
			r := rand.New(rand.NewPCG(8, uint64(round)))
			after := r.IntN(1 << r.IntN(20))
			var w *Writer
			var received func() []byte
			exact := false
			if kind.name == "plain" && round%2 == 0 {
				exact = true
				c := &brokenConn{left: after, slow: round%4 == 0, nearEnd: round%8 > 2, by: round/8%3 - 1}
				w = testWriter(c, nil, 1<<18, 0)
				received = c.out.Bytes
				if c.nearEnd {
					after = -1
				}
			} else {
				here, there, raw := kind.pair(t)
				w = testWriter(here, raw, 1<<18, 0)
				var buf []byte
				over := make(chan struct{})
				if kind.tiny {
					after = min(after, 64<<10)
				}
				abrupt := r.IntN(2) == 0
				go func() {
					defer close(over)
					buf, _ = io.ReadAll(io.LimitReader(there, int64(after)))
					if tcp, ok := there.(*net.TCPConn); ok && abrupt {
						_ = tcp.SetLinger(0)
					}
					_ = there.Close()
				}()
				received = func() []byte { <-over; return buf }
			}
			breakOne(t, w, received, after, exact, uint64(round))
			if t.Failed() {
				t.Fatalf("round %d, broken after %d bytes", round, after)
			}
		}
	})
}

func breakOne(t *testing.T, w *Writer, received func() []byte, after int, exact bool, seed uint64) {
	type sent struct {
		at   uint64
		body []byte
	}
	var mu sync.Mutex
	var all []sent
	var wg sync.WaitGroup
	for s := range 3 {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(seed, uint64(s)))
			for seq := range 100_000 {
				body := content(byte(s), uint32(seq), someSize(r, 1<<18))
				parts := splitRandomly(r, body)
				at, err := w.Send(t.Context(), time.Time{}, Urgency(r.IntN(3)), nil, parts...)
				for _, p := range parts {
					clear(p)
				}
				if err != nil {
					return
				}
				mu.Lock()
				all = append(all, sent{at, body})
				mu.Unlock()
			}
			t.Error("the connection never broke")
		})
	}
	wg.Wait()
	w.endForTest()
	slices.SortFunc(all, func(a, b sent) int { return int(int64(a.at) - int64(b.at)) })
	var stream []byte
	for _, m := range all {
		stream = append(stream, conntest.Frame(m.body)...)
		if uint64(len(stream)) != m.at {
			t.Fatalf("a message ends at offset %d, but Send returned %d", len(stream), m.at)
		}
	}
	got := received()
	if !bytes.HasPrefix(stream, got) {
		t.Error("the received bytes are not a prefix of the accepted messages")
	}
	if exact && after < 0 {
		after = len(got)
	}
	if exact && len(got) != after || len(got) > int(w.written) {
		t.Errorf("%d bytes received, %d written, broken after %d", len(got), w.written, after)
	}
	if exact && w.written != uint64(after) {
		t.Errorf("%d bytes written, want %d", w.written, after)
	}
	written := 0
	for i, m := range all {
		is := w.IsWritten(m.at)
		if is != (m.at <= w.written) {
			t.Errorf("IsWritten(%d) = %v with %d bytes written", m.at, is, w.written)
		}
		if is {
			written = i + 1
		}
	}
	messages, size := w.Pending()
	unsent := w.Unsent()
	if messages != len(unsent) || len(unsent) != len(all)-written {
		t.Errorf("%d accepted, %d written, %d pending, %d unsent, want pending = unsent = accepted - written", len(all), written, messages, len(unsent))
		return
	}
	for i, b := range unsent {
		size -= len(b)
		if !bytes.Equal(b, all[written+i].body) {
			t.Errorf("unsent message %d differs from the original", i)
		}
	}
	if size != 0 {
		t.Errorf("Pending reported %d bytes more than Unsent returned", size)
	}
	if n := w.Unsent(); len(n) != 0 {
		t.Errorf("a second Unsent returned %d messages, want 0", len(n))
	}
	if err := w.Drain(t.Context()); written < len(all) && err == nil {
		t.Error("Drain succeeded although messages were not written")
	}
}

// Drain waits only for messages that were accepted before it was called.
func TestWriterDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		w := testWriter(here, nil, 1<<20, 0)
		send := func(size int) {
			if _, err := w.Send(t.Context(), time.Time{}, Deferred, nil, make([]byte, size-wire.LengthSize)); err != nil {
				t.Fatal(err)
			}
		}
		drain := func(ctx context.Context) chan error {
			done := make(chan error, 1)
			go func() { done <- w.Drain(ctx) }()
			synctest.Wait()
			return done
		}
		if err := w.Drain(t.Context()); err != nil {
			t.Error(err)
		}
		send(100)
		first := drain(t.Context())
		send(200)
		second := drain(t.Context())
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		third := drain(ctx)
		if len(first)+len(second) != 0 {
			t.Fatal("drained before a byte was written")
		}
		_, _ = io.CopyN(io.Discard, there, 100)
		synctest.Wait()
		if len(first) != 1 || <-first != nil || len(second) != 0 {
			t.Error("after the first message, want only the first Drain to succeed")
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if len(third) != 1 || !errors.Is(<-third, context.DeadlineExceeded) || len(w.waits) != 1 {
			t.Error("the third Drain did not return when its context expired")
		}
		_, _ = io.CopyN(io.Discard, there, 200)
		synctest.Wait()
		if len(second) != 1 || <-second != nil {
			t.Error("the second Drain did not succeed after all messages were written")
		}
		send(300)
		fourth := drain(t.Context())
		w.endForTest()
		synctest.Wait()
		if len(fourth) != 1 || !errors.Is(<-fourth, net.ErrClosed) {
			t.Error("the fourth Drain did not return ErrClosed after Close")
		}
		_ = there.Close()
	})
}

// Send returns promptly with large parts even if the peer does not read, and the caller may then overwrite them.
func TestWriterReleasesCallerBuffersPromptly(t *testing.T) {
	here, there := loopback(t)
	raw := RawConn(here)
	if raw == nil {
		t.Skip("this platform does not write from the caller's buffers")
	}
	w := testWriter(here, raw, 64<<20, 0)
	defer w.endForTest()
	const n, size = 12, 600 << 10
	var senders sync.WaitGroup
	for s := range 3 {
		senders.Go(func() {
			for seq := range n / 3 {
				b := content(byte(s), uint32(seq), size)
				if _, err := w.Send(t.Context(), time.Time{}, Streaming, nil, b[:100], b[100:size/2], b[size/2:]); err != nil {
					t.Error(err)
				}
				for i := range b {
					b[i] = 0xAA
				}
			}
		})
	}
	senders.Wait() // the peer is not reading yet
	_ = there.SetReadDeadline(time.Now().Add(2 * late))
	err := readSome(rand.New(rand.NewPCG(1, 1)), there, n, func(b []byte) error {
		_, _, err := checkContent(b)
		return err
	})
	if err != nil {
		t.Error(err)
	}
}
func TestWriterReleasesWrittenSegments(t *testing.T) {
	for name, parts := range map[string][][]byte{
		"across chunks":           {make([]byte, InPlace)},
		"small after large":       {make([]byte, 2*InPlace), make([]byte, 100)},
		"small, large, and small": {make([]byte, 100), make([]byte, 2*InPlace), make([]byte, 100)},
		"many small":              {make([]byte, InPlace/2), make([]byte, InPlace/2), make([]byte, InPlace/2)},
	} {
		stats := &Counters{}
		w := NewWriter(nil, nil, 8<<20, 0, stats, func(error) {})
		size := wire.LengthSize
		for _, p := range parts {
			size += len(p)
		}
		const queued, messages = 4, 500
		most := 0
		for i := range messages {
			w.addLocked(size, nil, parts, false)
			if i >= queued {
				w.advanceLocked(size)
			}
			most = max(most, len(w.segments))
		}
		if most > 8*queued {
			t.Errorf("%s: %d segments for %d queued messages, want at most 8 each", name, most, queued)
		}
		if n := stats.MessagesOut.Load(); n < messages-2*queued {
			t.Errorf("%s: %d of %d messages counted", name, n, messages)
		}
	}
}

// Stats and Peers call Pending, which holds the Writer's lock, so it must not walk the queue.
func TestPendingReadsOneSegment(t *testing.T) {
	w := NewWriter(nil, nil, 8<<20, 0, new(Counters), nil)
	w.Restore(slices.Repeat([][]byte{make([]byte, 64)}, 10000))
	w.advanceLocked(3*(wire.LengthSize+64) + 5)
	for _, s := range w.segments[1:] {
		clear(s.buf)
	}
	if messages, size := w.Pending(); messages != 9997 || size != 9997*64 {
		t.Errorf("Pending = %d messages, %d bytes, want 9997 of 64 bytes each", messages, size)
	}
}
