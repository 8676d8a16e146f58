package stream

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/conntest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// rawTLSPeer is like tlsOver, but the test can write the client's TLS records itself.
func rawTLSPeer(t *testing.T) (ours *tlsConn, here, there *net.TCPConn, theirs *tls.Conn, out *conntest.Records) {
	t.Helper()
	here, there = loopback(t)
	theirs, out = conntest.RawClient(t, func(cfg *tls.Config) (client *tls.Conn) {
		ours, client = tlsWith(t, here, there, cfg)
		return client
	})
	return ours, here, there, theirs, out
}

// A peer may request a TLS key update at any time.
func TestKeyUpdate(t *testing.T) {
	for _, raw := range []func(net.Conn) syscall.RawConn{RawConn, func(net.Conn) syscall.RawConn { return nil }} {
		ours, _, there, theirs, out := rawTLSPeer(t)
		w := testWriter(ours, raw(ours), 1<<18, 0)
		defer w.endForTest()
		r := testReader(ours, raw(ours), 1<<18, 0)
		if _, err := there.Write(append(out.Update(), out.Record(conntest.IsData, conntest.Frame([]byte("hello"))...)...)); err != nil {
			t.Fatal(err)
		}
		if m, _, err := r.Next(); err != nil || string(m) != "hello" {
			t.Fatalf("got %q, %v, want \"hello\"", m, err)
		}
		// The KeyUpdate response must precede data that uses the new keys.
		if _, err := w.Send(t.Context(), time.Time{}, Immediate, nil, []byte("hello")); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, wire.LengthSize+5)
		if _, err := io.ReadFull(theirs, got); err != nil || string(got[wire.LengthSize:]) != "hello" {
			t.Errorf("the peer got %q, %v, want \"hello\"", got, err)
		}
	}
}

// If the peer never reads the KeyUpdate responses, they block neither the reader nor the writer, and their memory is
// bounded.
func TestKeyUpdatesUnread(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	for name, c := range map[string]struct {
		raw     func(net.Conn) syscall.RawConn
		waiting bool // whether a message is also waiting to be written
	}{
		"nothing waits":              {RawConn, false},
		"a message waits":            {RawConn, true},
		"nothing waits, plain":       {func(net.Conn) syscall.RawConn { return nil }, false},
		"while a write waits, plain": {func(net.Conn) syscall.RawConn { return nil }, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ours, here, there, _, out := rawTLSPeer(t)
			w := testWriter(ours, c.raw(ours), 1<<18, 0)
			defer w.endForTest()
			r := testReader(ours, c.raw(ours), 1<<18, 0)
			over := make(chan error, 1)
			go func() {
				for {
					if _, _, err := r.Next(); err != nil {
						over <- err
						return
					}
				}
			}()
			conntest.Fill(t, here)
			if c.waiting {
				if _, err := w.Send(t.Context(), time.Time{}, Streaming, nil, []byte("hello")); err != nil {
					t.Fatal(err)
				}
			}
			for late := time.Now().Add(testwait.Limit); !ours.under.broken.Load(); {
				// crypto/tls allows only 16 consecutive key updates, so data records separate them.
				b := out.Record(conntest.IsData, conntest.Frame(nil)...)
				for range 15 {
					b = append(b, out.Update()...)
				}
				if _, err := there.Write(b); err != nil || time.Now().After(late) {
					t.Fatalf("the key updates never broke the connection; write error: %v", err)
				}
			}
			if h := &ours.under.held; len(h.unwritten()) > 2*maxSealed {
				t.Errorf("%d bytes are held", len(h.unwritten()))
			}
			r.Interrupt()
			if err := <-over; !errors.Is(err, ErrInterrupted) && !errors.Is(err, errUnread) {
				t.Errorf("Next = %v, want ErrInterrupted or errUnread", err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			for {
				if _, err := w.Send(ctx, time.Time{}, Streaming, nil, make([]byte, 1000)); err != nil {
					break // full or closed
				}
			}
		})
	}
}

// crypto/tls reports an error only once, so the reader must remember one that follows a message.
func TestErrorAfterMessage(t *testing.T) {
	ours, _, there, _, out := rawTLSPeer(t)
	r := testReader(ours, RawConn(ours), 1<<18, 0)
	const finished = 20
	b := out.Record(conntest.IsData, conntest.Frame([]byte("one"))...)
	b = append(b, out.Record(conntest.IsHandshake, append([]byte{finished, 0, 0, 32}, make([]byte, 32)...)...)...)
	b = append(b, out.Record(conntest.IsData, conntest.Frame([]byte("two"))...)...)
	if _, err := there.Write(b); err != nil {
		t.Fatal(err)
	}
	if m, _, err := r.Next(); err != nil || string(m) != "one" {
		t.Fatalf("got %q, %v, want \"one\"", m, err)
	}
	if m, _, err := r.Next(); err == nil {
		t.Errorf("got message %q, want an error", m)
	}
}

// A lateCaller pauses after each write system call, before the caller can record the result.
type lateCaller struct {
	syscall.RawConn
	written, on chan struct{}
}

func (c lateCaller) Write(f func(uintptr) bool) error {
	err := c.RawConn.Write(f)
	close(c.written)
	<-c.on
	return err
}

// A slowCaller delays each write, as on a busy machine.
type slowCaller struct {
	syscall.RawConn
	pause atomic.Int64
}

func (c *slowCaller) Write(f func(uintptr) bool) error {
	time.Sleep(time.Duration(c.pause.Load()))
	return c.RawConn.Write(f)
}

// A peer that blocked the writer once and then reads steadily is not disconnected, even if the queue never empties.
func TestStallTimerResetsWhenPeerReads(t *testing.T) {
	testwait.LongOnly(t) // a busy machine stalls the reader
	t.Parallel()
	a, b := loopback(t)
	_ = a.SetWriteBuffer(256 << 10)
	here, there := tlsOver(t, a, b)
	raw := &slowCaller{RawConn: RawConn(here)}
	const stall = time.Second
	w := testWriter(here, raw, 4<<20, stall)
	defer w.endForTest()
	ended := make(chan error, 1)
	go func() {
		for begun := time.Now(); time.Since(begun) < 2*stall; {
			if _, err := w.Send(t.Context(), time.Time{}, Coalesced, nil, make([]byte, 1<<10)); err != nil {
				ended <- err
				return
			}
		}
		ended <- nil
	}()
	testwait.For(t, "the socket is full", func() bool { w.mu.Lock(); defer w.mu.Unlock(); return w.stalling })
	raw.pause.Store(int64(5 * time.Millisecond))
	go func() { _, _ = io.Copy(io.Discard, there) }()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// Unsent must exclude a message that the peer has read, even if its sender has not recorded the write yet.
func TestUnsentWaitsForCallers(t *testing.T) {
	forEachConnKind(t, func(t *testing.T, kind connKind) {
		here, there, raw := kind.pair(t)
		if raw == nil {
			t.Skip("callers do not write directly on this connection type")
		}
		late := lateCaller{raw, make(chan struct{}), make(chan struct{})}
		w := testWriter(here, late, 1<<18, 0)
		sent := make(chan error, 1)
		go func() {
			_, err := w.Send(t.Context(), time.Time{}, Streaming, nil, []byte("hello"))
			sent <- err
		}()
		<-late.written
		if _, err := io.ReadFull(there, make([]byte, wire.LengthSize+5)); err != nil {
			t.Fatal(err)
		}
		w.endForTest()
		time.AfterFunc(10*time.Millisecond, func() { close(late.on) })
		if left := w.Unsent(); len(left) > 0 {
			t.Errorf("Unsent returned %q, which the peer has read", left)
		}
		if err := <-sent; err != nil {
			t.Error(err)
		}
	})
}
