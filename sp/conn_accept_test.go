package sp

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// A brokenListener fails Accept with EMFILE while broken is set. Otherwise it returns connections from conns.
type brokenListener struct {
	broken  atomic.Bool
	accepts atomic.Int64
	conns   chan net.Conn
	closed  chan struct{}
}

func (l *brokenListener) Accept() (net.Conn, error) {
	l.accepts.Add(1)
	if l.broken.Load() {
		return nil, &net.OpError{Op: "accept", Net: "tcp", Err: syscall.EMFILE}
	}
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}
func (l *brokenListener) Close() error   { close(l.closed); return nil }
func (l *brokenListener) Addr() net.Addr { return &net.TCPAddr{} }

func testListener(ln net.Listener, maxPipes, maxPending int) *listener {
	set := quietSettings(wire.Pull)
	set.MaxPipes, set.MaxPending = maxPipes, maxPending
	if ln == nil { // the test supplies the connections
		return &listener{set: set, ctx: context.Background(), slots: tcp.NewSlots(maxPending, maxPipes, 2)}
	}
	return serve(ln, set, func(p *pipe) { _ = p.Close() })
}

func TestAcceptErrorsBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ln := &brokenListener{conns: make(chan net.Conn), closed: make(chan struct{})}
		ln.broken.Store(true)
		l := testListener(ln, 10, 10)
		time.Sleep(time.Minute)
		if n := ln.accepts.Load(); n < 60 || n > 130 {
			t.Errorf("got %d accept attempts in a minute, want 60 to 130", n)
		} else if st := l.set.stats.snapshot(); st.AcceptErrors < 60 {
			t.Errorf("%d attempts, AcceptErrors = %d, want at least 60", n, st.AcceptErrors)
		}
		ln.broken.Store(false)
		time.Sleep(time.Second)
		here, there := net.Pipe()
		ln.conns <- here
		_ = wire.WriteHeader(there, wire.Push)
		if err := wire.ReadHeader(there, wire.Push); err != nil {
			t.Fatal(err)
		}
		_ = there.Close()
		l.close()
	})
}

func TestHandshakeDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ln := &brokenListener{conns: make(chan net.Conn), closed: make(chan struct{})}
		l := testListener(ln, 10, 10)
		here, there := net.Pipe()
		ln.conns <- here
		// Sending one byte per second does not extend the deadline.
		began := time.Now()
		for i := 0; ; i++ {
			b := wire.Header(wire.Push.Self)
			if _, err := there.Write(b[i%wire.HeaderSize : i%wire.HeaderSize+1]); err != nil {
				break
			}
			time.Sleep(time.Second)
		}
		if d := time.Since(began); d < 5*time.Second || d > 6*time.Second {
			t.Errorf("disconnected after %v, want 5s to 6s", d)
		}
		synctest.Wait()
		if st := l.set.stats.snapshot(); st.HandshakeFailed != 1 || st.Stall != 1 {
			t.Errorf("stats = %+v, want HandshakeFailed 1 and Stall 1", st)
		}
		if pipes, pending := l.slots.Count(); pipes != 0 || pending != 0 {
			t.Errorf("%d pipes, %d pending, want 0", pipes, pending)
		}
		l.close()
	})
}

type addrConn struct {
	net.Conn
	addr net.Addr
}

func (c addrConn) RemoteAddr() net.Addr { return c.addr }

// One network cannot take all handshake slots, so other networks still get a few.
func TestHandshakeSlotsAreSharedAmongNetworks(t *testing.T) {
	l := testListener(nil, 1000, 128)
	var entered []net.Conn
	enter := func(ip string) bool {
		conn := &addrConn{addr: &net.TCPAddr{IP: net.ParseIP(ip)}}
		ok := l.beginHandshake(conn)
		if ok {
			entered = append(entered, conn)
		}
		return ok
	}
	count := func(ip string) (n int) {
		for enter(ip) {
			n++
		}
		return n
	}
	if n := count("192.0.2.1"); n != 64 {
		t.Errorf("the first network got %d slots, want 64", n)
	}
	for _, ip := range []string{"192.0.2.2", "192.0.2.3", "2001:db8:0:1::1"} {
		if n := count(ip); n != 8 {
			t.Errorf("%s got %d slots, want 8", ip, n)
		}
	}
	if enter("2001:db8:0:1:ffff::2") {
		t.Error("another address in the same /64 got a slot")
	}
	if n := count("2001:db8:0:2::1"); n != 8 {
		t.Errorf("another /64 got %d slots, want 8", n)
	}
	if n := count("::ffff:192.0.2.2"); n != 0 {
		t.Errorf("an IPv4-mapped address got %d extra slots, want 0", n)
	}
	for i := range byte(4) {
		count(net.IPv4(192, 0, 2, 10+i).String())
	}
	if _, pending := l.slots.Count(); pending != 128 {
		t.Errorf("%d handshakes pending, want 128", pending)
	}
	if enter("192.0.2.99") {
		t.Error("more than 128 pending")
	}
	// All peers disconnect.
	for _, conn := range entered {
		l.endHandshake(conn, wire.ErrPeerClosed)
	}
	if _, pending := l.slots.Count(); pending != 0 {
		t.Errorf("%d handshakes pending, want 0", pending)
	}
}

// Connection slots are shared among networks like handshake slots. Closing a connection frees its slot.
func TestConnectionSlotsAreSharedAmongNetworks(t *testing.T) {
	l := testListener(nil, 64, 128)
	var pipes []*pipe
	connect := func(ip string) bool {
		here, there := net.Pipe()
		t.Cleanup(func() { _, _ = here.Close(), there.Close() })
		conn := &addrConn{here, &net.TCPAddr{IP: net.ParseIP(ip)}}
		if !l.beginHandshake(conn) {
			return false
		}
		go func() {
			_ = wire.WriteHeader(there, wire.Push)
			_ = wire.ReadHeader(there, wire.Push)
		}()
		p, err := l.handshake(conn)
		l.endHandshake(conn, err)
		if err == nil {
			pipes = append(pipes, p)
		}
		return err == nil
	}
	count := func(ip string) (n int) {
		for connect(ip) {
			n++
		}
		return n
	}
	if n := count("192.0.2.1"); n != 32 {
		t.Errorf("the first network got %d slots, want 32", n)
	}
	for i := range byte(8) {
		if n := count(net.IPv4(192, 0, 2, 10+i).String()); n != 4 {
			t.Errorf("network %d got %d slots, want 4", i, n)
		}
	}
	if connect("192.0.2.99") {
		t.Error("more than 64 connections")
	}
	_ = pipes[0].Close() // belongs to the first network
	if connect("192.0.2.1") {
		t.Error("the network with the most connections got the free slot")
	}
	if !connect("192.0.2.99") {
		t.Error("a new network did not get the free slot")
	}
	for _, p := range pipes {
		_ = p.Close()
	}
	if n, _ := l.slots.Count(); n != 0 {
		t.Errorf("%d connections left, want 0", n)
	}
	// Two concurrent handshakes compete for one connection slot.
	l = testListener(nil, 1, 128)
	one, two := &addrConn{addr: &net.TCPAddr{}}, &addrConn{addr: &net.TCPAddr{}}
	if !l.beginHandshake(one) || !l.beginHandshake(two) {
		t.Error("a handshake got no slot")
	}
	from := &net.TCPAddr{}
	if refusal := l.slots.Take(from, ""); refusal != nil {
		t.Error(refusal)
	}
	if l.slots.Take(from, "") == nil {
		t.Error("two connections got the only slot")
	}
}

func TestListenerCloseWhileServed(t *testing.T) {
	for range 50 {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		l := testListener(ln, 1000, 100)
		for range 5 {
			go func() {
				c, err := net.Dial("tcp", ln.Addr().String())
				if err != nil {
					return
				}
				b := wire.Header(wire.Push.Self)
				_, _ = c.Write(b[:])
				_ = c.Close()
			}()
		}
		go func() { l.close() }()
		l.close()
	}
}
