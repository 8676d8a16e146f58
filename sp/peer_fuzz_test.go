package sp

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/testutil/conntest"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// fuzzMaxMessage is the MaxMessage of the fuzzed roles. It is far above allocBudget for a short input, so trusting a
// length prefix fails the test.
const fuzzMaxMessage = 4 << 20

// allocBudget is how much n bytes of input may allocate. It covers the bytes, buffer doubling, replies, the test's
// copies and a few chunks.
func allocBudget(n int) uint64 { return uint64(24*n + 640<<10) }

// A scriptedConn is a connection whose peer is the fuzzer. Read returns input in pieces, and then blocks until the
// test calls hangUp.
type scriptedConn struct {
	piece int // maximum bytes per Read

	mu      sync.Mutex
	cond    sync.Cond
	input   []byte
	output  []byte
	hungUp  bool
	isShut  bool // CloseWrite was called
	closed  bool
	expired bool // the read deadline has passed
}

func newScriptedConn(say []byte, piece int) *scriptedConn {
	c := &scriptedConn{input: say, piece: piece}
	c.cond.L = &c.mu
	return c
}

func (c *scriptedConn) Read(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		switch {
		case c.closed:
			return 0, net.ErrClosed
		case c.expired:
			return 0, os.ErrDeadlineExceeded
		case len(c.input) > 0:
			n := copy(b[:min(len(b), c.piece)], c.input)
			c.input = c.input[n:]
			c.cond.Broadcast()
			return n, nil
		case c.hungUp:
			return 0, io.EOF
		}
		c.cond.Wait()
	}
}

func (c *scriptedConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.isShut {
		return 0, net.ErrClosed
	}
	c.output = append(c.output, b...)
	c.cond.Broadcast()
	return len(b), nil
}

func (c *scriptedConn) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
	c.cond.Broadcast()
}

func (c *scriptedConn) Close() error      { c.change(func() { c.closed = true }); return nil }
func (c *scriptedConn) CloseWrite() error { c.change(func() { c.isShut = true }); return nil }
func (c *scriptedConn) hangUp()           { c.change(func() { c.hungUp = true }) }
func (c *scriptedConn) feed(b []byte)     { c.change(func() { c.input = append(c.input, b...) }) }

// SetReadDeadline ignores stall timeouts. Only the deadline that Interrupt sets expires.
func (c *scriptedConn) SetReadDeadline(t time.Time) error {
	c.change(func() { c.expired = t.Equal(time.Unix(1, 0)) })
	return nil
}
func (c *scriptedConn) SetDeadline(t time.Time) error  { return c.SetReadDeadline(t) }
func (*scriptedConn) SetWriteDeadline(time.Time) error { return nil }
func (*scriptedConn) RemoteAddr() net.Addr {
	return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1}
}
func (*scriptedConn) LocalAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 2), Port: 2} }

// await waits until ok returns true and reports whether it did so in time. ok runs with the mutex locked.
func (c *scriptedConn) await(ok func() bool) bool {
	wake := time.AfterFunc(waitLimit, func() { c.change(func() {}) })
	defer wake.Stop()
	end := time.Now().Add(waitLimit - time.Second)
	c.mu.Lock()
	defer c.mu.Unlock()
	for !ok() {
		if time.Now().After(end) {
			return false
		}
		c.cond.Wait()
	}
	return true
}

// simpleFrames is a reference decoder. It returns the complete frames in b and reports whether it stopped at one
// larger than limit.
func simpleFrames(b []byte, limit int) (frames [][]byte, broken bool) {
	for len(b) >= 8 {
		n := binary.BigEndian.Uint64(b)
		if n > uint64(limit) {
			return frames, true
		}
		if uint64(len(b)-8) < n {
			break
		}
		frames = append(frames, b[8:8+n])
		b = b[8+n:]
	}
	return frames, false
}

// simpleRequest returns the length of a request's backtrace, -1 if it has no request ID, or 0 if it has too many
// hops.
func simpleRequest(b []byte) int {
	for n := 4; n <= 32; n += 4 {
		if len(b) < n {
			return -1
		}
		if b[n-4] >= 0x80 {
			return n
		}
	}
	return 0
}

type fuzzServer struct {
	isConcurrent bool // the handlers may run and reply in any order

	s       *Socket
	mu      sync.Mutex
	handled [][]byte
}

func (v *fuzzServer) take(b []byte) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.handled = append(v.handled, bytes.Clone(b))
}

var fuzzConfig = Config{MaxMessage: fuzzMaxMessage, Logger: slog.New(slog.DiscardHandler), StallTimeout: time.Hour, HandshakeTimeout: time.Hour}

// check feeds say to the listener and compares the outcome with the prediction of judge. If greets is set, a valid SP
// header is sent first.
func (v *fuzzServer) check(t *testing.T, say []byte, piece byte, greets bool, limit int, judge func(frames [][]byte, broken bool) (handled [][]byte, replies []byte, ends bool)) {
	info := v.s.role.info
	ours := wire.Header(info.Self)
	theirs := wire.Header(info.Peer)
	if greets {
		say = append(theirs[:], say...)
	}
	var handled [][]byte
	var heard []byte
	ends := len(say) >= wire.HeaderSize
	if bytes.HasPrefix(say, theirs[:]) {
		frames, broken := simpleFrames(say[wire.HeaderSize:], limit)
		var replies []byte
		handled, replies, ends = judge(frames, broken)
		heard = append(ours[:], replies...)
	} else if ends || wire.IsTLS(say) {
		heard = ours[:] // the listener sends its header even to a rejected peer
	}
	v.mu.Lock()
	v.handled = v.handled[:0]
	v.mu.Unlock()
	goroutines := runtime.NumGoroutine()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	c := newScriptedConn(bytes.Clone(say), 1+int(piece)*int(piece))
	v.s.listeners[0].accept(c)
	if ends {
		if !c.await(func() bool { return c.closed }) {
			t.Fatal("the connection was not closed")
		}
	} else {
		if !c.await(func() bool { return len(c.input) == 0 && (len(c.output) >= len(heard) || len(say) < wire.HeaderSize) }) {
			t.Fatalf("got %d reply bytes, want %d", len(c.output), len(heard))
		}
		c.hangUp()
		if !c.await(func() bool { return c.closed }) {
			t.Fatal("the connection stayed open after the peer hung up")
		}
	}
	testwait.For(t, "the connection is released", func() bool {
		pipes, pending := v.s.listeners[0].slots.Count()
		return pipes == 0 && pending == 0 && len(v.s.snapshot()) == 0
	})
	runtime.ReadMemStats(&after)
	if got := after.TotalAlloc - before.TotalAlloc; !raceEnabled && got > allocBudget(len(say)) {
		t.Errorf("%d bytes of input allocated %d bytes, over the budget", len(say), got)
	}
	testwait.For(t, "no goroutine is left", func() bool { return runtime.NumGoroutine() <= goroutines })
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.handled) != len(handled) {
		t.Fatalf("%d messages handled, want %d", len(v.handled), len(handled))
	}
	if v.isConcurrent {
		slices.SortFunc(handled, bytes.Compare)
		slices.SortFunc(v.handled, bytes.Compare)
		heard = inOrderOf(c.output, heard)
	}
	for i, b := range handled {
		if !bytes.Equal(v.handled[i], b) {
			t.Fatalf("message %d: % x, want % x", i, v.handled[i], b)
		}
	}
	// Replies that are still unwritten when the peer violates the protocol are lost.
	if ends && heard != nil && !bytes.HasPrefix(heard, c.output) || !ends && !bytes.Equal(heard, c.output) {
		t.Fatalf("the peer received % x, want % x", c.output, heard)
	}
}

// inOrderOf rearranges the frames of want, which follow a header, so that as many as possible match those of got.
func inOrderOf(got, want []byte) []byte {
	if len(got) < wire.HeaderSize || len(want) < wire.HeaderSize {
		return want
	}
	left, _ := simpleFrames(want[wire.HeaderSize:], len(want))
	arranged := bytes.Clone(want[:wire.HeaderSize])
	for len(left) > 0 {
		rest := got[min(len(arranged), len(got)):]
		next := max(0, slices.IndexFunc(left, func(b []byte) bool {
			frame := conntest.Frame(b)
			return bytes.HasPrefix(rest, frame) || bytes.HasPrefix(frame, rest)
		}))
		arranged = append(arranged, conntest.Frame(left[next])...)
		left = slices.Delete(left, next, next+1)
	}
	return arranged
}

func seedListenerInputs(f *testing.F, header string) {
	frame := func(parts ...string) string { return string(conntest.Frame([]byte(strings.Join(parts, "")))) }
	id := "\x80\x00\x00\x01"
	for _, s := range []string{
		"",
		frame(id, "hello"), frame(id) + frame("\x00\x00\x00\x09", "\x80\x00\x00\x02", "x"),
		frame(id, "a") + frame(strings.Repeat("\x00\x00\x00\x01", 9)) + frame("\x80\x00\x00\x03", "b"),
		frame(id, "a") + frame(strings.Repeat("\x00\x00\x00\x01", 9)),
		frame(id, "a") + frame("\x00\x00\x00\x01"), frame("\x01"), frame(""), strings.Repeat(frame(""), 30),
		frame(id, "a") + "\x00\x00\x00\x00\x01\x00\x00\x00", "\xff\xff\xff\xff\xff\xff\xff\xff",
		"\x00\x00\x00\x00\x00\x40\x00\x00", "\x00\x00\x00\x00\x00\x40\x00\x04" + id, "\x00\x00\x00\x00\x00\x40\x00\x21" + id,
		"\x00\x00\x00\x00\x00\x3f\xff\xff" + strings.Repeat("\x80", 20_000),
		frame(id, strings.Repeat("large", 3400)) + frame("\x80\x00\x00\x02", "small"),
		frame(id, strings.Repeat("y", stream.InPlace-4)) + frame(id, "z"),
		strings.Repeat(frame("\x80\x00\x00\x02", "many"), 300),
		header + frame(id, "x"), header[:5], "\x16\x03\x01\x02\x00\x01\x00\x01\xfc", "\x15\x03\x03\x00\x02\x01\x00", "GET / HTTP/1.1\r\n\r\n",
	} {
		for _, piece := range []byte{0, 2, 255} {
			fuzzing.AddSlow(f, []byte(s), piece, true)
		}
		fuzzing.AddSlow(f, []byte(s), byte(255), false)
	}
}

func FuzzStrangerReplier(f *testing.F) {
	seedListenerInputs(f, "\x00SP\x00\x00\x30\x00\x00")
	v := &fuzzServer{isConcurrent: true}
	rep, err := ListenReplier("tcp://127.0.0.1:0", func(_ context.Context, in Inbound) []byte {
		v.take(in.Body)
		switch len(in.Body) % 4 {
		case 0:
			return in.Body
		case 1:
			return append(in.Scratch, in.Body...)
		case 2:
			return in.Take()
		}
		return bytes.Clone(in.Body)
	}, fuzzConfig)
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { _ = rep.Close() })
	v.s = rep.Socket
	f.Fuzz(func(t *testing.T, say []byte, piece byte, greets bool) {
		v.check(t, say, piece, greets, fuzzMaxMessage+32, func(frames [][]byte, broken bool) (handled [][]byte, replies []byte, ends bool) {
			for _, b := range frames {
				switch n := simpleRequest(b); {
				case n < 0, n > 0 && len(b)-n > fuzzMaxMessage:
					return handled, replies, true
				case n > 0:
					handled = append(handled, b[n:])
					if len(b) > n || len(b[n:])%4 != 3 { // the handler's reply to an empty body is non-nil, so it is sent
						replies = append(replies, conntest.Frame(b)...)
					}
				}
			}
			return handled, replies, broken
		})
	})
}

func FuzzStrangerPuller(f *testing.F) {
	seedListenerInputs(f, "\x00SP\x00\x00\x50\x00\x00")
	v := &fuzzServer{}
	pull, err := ListenPuller("tcp://127.0.0.1:0", func(_ context.Context, in Inbound) { v.take(in.Body) }, fuzzConfig)
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { _ = pull.Close() })
	v.s = pull.Socket
	f.Fuzz(func(t *testing.T, say []byte, piece byte, greets bool) {
		v.check(t, say, piece, greets, fuzzMaxMessage, func(frames [][]byte, broken bool) ([][]byte, []byte, bool) {
			return frames, nil, broken
		})
	})
}

// dialScripted performs the dialer's handshake on c. It returns an error if the peer's SP header is invalid.
func dialScripted(t *testing.T, c *scriptedConn, info wire.Protocol, headerSize int) (*client, error) {
	cfg, err := fuzzConfig.normalized()
	if err != nil {
		t.Fatal(err)
	}
	cl := &client{url: "tcp://stranger", cfg: cfg, stats: new(counters), log: ratelog.New(cfg.Logger), done: make(chan struct{})}
	cl.pipe, err = newSettings(cfg, info, cfg.MaxMessage+headerSize, cl.stats, cl.log).dialedPipe(t.Context(), c, "", 0)
	if err != nil {
		return nil, err
	}
	cl.pipe.onClose = cl.markEnded
	return cl, nil
}

// greeted performs the handshake and checks its outcome. It returns nil if the SP header is invalid.
func greeted(t *testing.T, c *scriptedConn, say []byte, greets bool, info wire.Protocol, headerSize int) *client {
	theirs := wire.Header(info.Peer)
	if greets {
		say = theirs[:]
	}
	good := bytes.HasPrefix(say, theirs[:])
	c.feed(say)
	if !good {
		c.hangUp()
	}
	cl, err := dialScripted(t, c, info, headerSize)
	if (err == nil) != good {
		t.Fatalf("header % x: got error %v, want success = %v", say[:min(len(say), 8)], err, good)
	}
	return cl
}

// requesterOn completes the setup that DialRequestConn would do. The first request has ID 1.
func requesterOn(c *client) *RequestConn {
	r := newRequestConn(c)
	r.lastID = 0
	c.wg.Go(r.read)
	return r
}

func FuzzStrangerRequester(f *testing.F) {
	for _, calls := range testwait.Size([]byte{3}, []byte{0, 1, 2, 3}) {
		seedDialerInputs(f, calls, "\x00SP\x00\x00\x31\x00\x00")
	}
	f.Fuzz(func(t *testing.T, say []byte, piece byte, greets bool, calls byte) {
		goroutines := runtime.NumGoroutine()
		n := int(calls % 4)
		c := newScriptedConn(nil, 1+int(piece)*int(piece))
		cl := greeted(t, c, say, greets, wire.Req, wire.WordSize)
		if cl == nil {
			return
		}
		if !greets {
			say, n = say[wire.HeaderSize:], 0 // greeted already sent the input
		}
		r := requesterOn(cl)
		type result struct {
			reply []byte
			err   error
		}
		results := make([]chan result, n)
		heard := wire.HeaderSize
		for i := range n {
			results[i] = make(chan result, 1)
			body := []byte{'q', byte(i)}
			go func() {
				reply, err := r.Request(t.Context(), body)
				results[i] <- result{reply, err}
			}()
			heard += wire.LengthSize + wire.WordSize + len(body)
			if !c.await(func() bool { return len(c.output) >= heard }) {
				t.Fatal("a request was not sent")
			}
		}
		frames, broken := simpleFrames(say, fuzzMaxMessage+wire.WordSize)
		want := make([][]byte, n)
		var lateReplies uint64
		for _, b := range frames {
			if len(b) < 4 || b[0] < 0x80 {
				broken = true
				break
			}
			id := binary.BigEndian.Uint32(b) &^ (1 << 31)
			if id >= 1 && id <= uint32(n) && want[id-1] == nil {
				want[id-1] = b[4:]
			} else {
				lateReplies++
			}
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if greets {
			c.feed(say)
		}
		if broken {
			select {
			case <-r.Done():
			case <-time.After(waitLimit):
				t.Fatal("the connection was not closed")
			}
		} else {
			if !c.await(func() bool { return len(c.input) == 0 }) {
				t.Fatal("the input was not read completely")
			}
			c.hangUp()
		}
		for i, ch := range results {
			select {
			case got := <-ch:
				if want[i] != nil && (got.err != nil || !bytes.Equal(got.reply, want[i])) {
					t.Errorf("call %d: got % x, %v, want % x", i, got.reply, got.err, want[i])
				}
				if want[i] == nil && !errors.Is(got.err, ErrConnectionLost) {
					t.Errorf("call %d: got % x, %v, want ErrConnectionLost", i, got.reply, got.err)
				}
			case <-time.After(waitLimit):
				t.Fatalf("call %d hangs", i)
			}
		}
		select {
		case <-r.Done():
		case <-time.After(waitLimit):
			t.Fatal("the peer's hangup was not noticed")
		}
		_ = r.Close()
		runtime.ReadMemStats(&after)
		if got := after.TotalAlloc - before.TotalAlloc; !raceEnabled && got > allocBudget(len(say)) {
			t.Errorf("%d bytes of input allocated %d bytes, over the budget", len(say), got)
		}
		if st := r.Stats(); st.LateReplies != lateReplies || st.Handling != 0 {
			t.Errorf("%d late replies, want %d; %d outstanding", st.LateReplies, lateReplies, st.Handling)
		}
		testwait.For(t, "no goroutine is left", func() bool { return runtime.NumGoroutine() <= goroutines })
	})
}

func seedDialerInputs(f *testing.F, calls byte, header string) {
	frame := func(parts ...string) string { return string(conntest.Frame([]byte(strings.Join(parts, "")))) }
	one, two, three := "\x80\x00\x00\x01", "\x80\x00\x00\x02", "\x80\x00\x00\x03"
	for _, s := range []string{
		"", frame(one, "r"), frame(three, "c") + frame(two, "b") + frame(one, "a"), frame(one) + frame(one, "again"),
		frame(two, strings.Repeat("large", 3400)) + frame(one, strings.Repeat("z", stream.InPlace-4)) + frame(three, ""),
		frame("\x80\x00\x00\x77", "nobody's") + frame(one, "r"), frame("\x00\x00\x00\x01"), frame(one, "r") + frame("abc"),
		frame(one, "r") + "\x00\x00\x00\x00\x00\x40\x00\x05", "\x00\x00\x00\x00\x00\x40\x00\x04" + one + "claim",
		"\x00\x00\x00\x00\x00\x30\x00\x00" + one + strings.Repeat("x", 20_000),
		header + frame(one, "r"), header[:4], "\x16\x03\x01\x02\x00\x01\x00\x01\xfc",
	} {
		fuzzing.AddSlow(f, []byte(s), byte(0), true, calls)
		fuzzing.AddSlow(f, []byte(s), byte(255), true, calls)
		fuzzing.AddSlow(f, []byte(s), byte(3), false, calls)
	}
}

func FuzzStrangerPusher(f *testing.F) {
	for calls := range byte(3) {
		seedDialerInputs(f, calls, "\x00SP\x00\x00\x51\x00\x00")
	}
	f.Fuzz(func(t *testing.T, say []byte, piece byte, greets bool, pushes byte) {
		goroutines := runtime.NumGoroutine()
		c := newScriptedConn(nil, 1+int(piece)*int(piece))
		cl := greeted(t, c, say, greets, wire.Push, 0)
		if cl == nil {
			return
		}
		p := &PushConn{c: cl}
		cl.wg.Go(p.read)
		if !greets {
			say = say[wire.HeaderSize:] // greeted already sent the input
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if greets {
			c.feed(say)
		}
		ours := wire.Header(wire.Push.Self)
		stream := bytes.Clone(ours[:])
		accepted := 0
		for i := range int(pushes) % 50 {
			body := conntest.Pattern(i * 10)
			if err := p.Send(t.Context(), body[:i], body[i:]); err == nil {
				stream = append(stream, conntest.Frame(body)...)
				accepted++
			} else if !errors.Is(err, ErrNotSent) {
				t.Error(err)
			}
		}
		if _, broken := simpleFrames(say, fuzzMaxMessage); !broken {
			if !c.await(func() bool { return len(c.input) == 0 && len(c.output) == len(stream) }) {
				t.Fatal("the input was not read or the messages were not written")
			}
			c.hangUp()
		}
		select {
		case <-p.Done():
		case <-time.After(waitLimit):
			t.Fatal("the disconnect was not noticed")
		}
		unsent := p.Unsent()
		_ = p.Close()
		runtime.ReadMemStats(&after)
		if got := after.TotalAlloc - before.TotalAlloc; !raceEnabled && got > allocBudget(len(say)+4*len(stream)) {
			t.Errorf("%d bytes of input allocated %d bytes, over the budget", len(say), got)
		}
		c.mu.Lock()
		heard := c.output
		c.mu.Unlock()
		if !bytes.HasPrefix(stream, heard) {
			t.Error("the peer received bytes that were not sent")
		}
		frames, _ := simpleFrames(heard[wire.HeaderSize:], fuzzMaxMessage)
		if len(frames)+len(unsent) != accepted {
			t.Errorf("%d accepted, %d received, %d unsent, want accepted = received + unsent", accepted, len(frames), len(unsent))
		}
		for _, b := range unsent {
			heard = append(heard[:len(heard):len(heard)], conntest.Frame(b)...)
		}
		if len(frames)+len(unsent) > 0 && len(heard) == len(stream) && !bytes.Equal(heard, stream) {
			t.Error("Unsent returned the wrong messages")
		}
		testwait.For(t, "no goroutine is left", func() bool { return runtime.NumGoroutine() <= goroutines })
	})
}
