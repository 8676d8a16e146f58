package sp

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// This file adapts foreign transports, which are the other mangos transports such as inproc, ipc and ws, to
// net.Listener and net.Conn. Only these transports pass through mangos' core. Their own handshakes have no timeout or
// concurrency limit, and their dials cannot be canceled.

// socketProtocol is a mangos protocol that only passes its pipes to attach. mangos' raw protocols are unsuitable,
// because their queues cannot be limited in bytes, waited on or recovered.
type socketProtocol struct {
	info   mangos.ProtocolInfo
	attach func(mangos.ProtocolPipe) error
}

func (p *socketProtocol) Info() mangos.ProtocolInfo                  { return p.info }
func (p *socketProtocol) AddPipe(pp mangos.ProtocolPipe) error       { return p.attach(pp) }
func (*socketProtocol) OpenContext() (mangos.ProtocolContext, error) { return nil, mangos.ErrProtoOp }
func (*socketProtocol) SendMsg(*mangos.Message) error                { return mangos.ErrProtoOp }
func (*socketProtocol) RecvMsg() (*mangos.Message, error)            { return nil, mangos.ErrProtoOp }
func (*socketProtocol) GetOption(string) (any, error)                { return nil, mangos.ErrBadOption }
func (*socketProtocol) SetOption(string, any) error                  { return mangos.ErrBadOption }
func (*socketProtocol) Close() error                                 { return nil }
func (*socketProtocol) RemovePipe(mangos.ProtocolPipe)               {}

func handOver(pp mangos.ProtocolPipe, to chan<- mangos.ProtocolPipe, ended <-chan struct{}) error {
	select {
	case to <- pp:
		return nil
	case <-ended:
		return ErrClosed
	}
}

// foreignSocket is the mangos socket that owns a Socket's listeners on mangos transports. It is never closed, because
// mangos deadlocks if a socket is closed while it adds a pipe. Only its listeners and pipes are closed.
type foreignSocket struct {
	mangos.Socket
	listeners sync.Map                    // maps each mangos.Listener to its *foreignListener
	unbound   map[address]mangos.Listener // listeners that failed to bind; reused, because mangos never frees them
}

func newForeignSocket(info wire.Protocol) *foreignSocket {
	s := &foreignSocket{unbound: make(map[address]mangos.Listener)}
	s.Socket = protocol.MakeSocket(&socketProtocol{mangos.ProtocolInfo(info), func(pp mangos.ProtocolPipe) error {
		if l, ok := s.listeners.Load(pp.(mangos.Pipe).Listener()); ok {
			return handOver(pp, l.(*foreignListener).pipes, l.(*foreignListener).closed)
		}
		return ErrClosed
	}})
	return s
}

func (s *foreignSocket) listen(addr address, set *settings) (_ net.Listener, err error) {
	ml := s.unbound[addr]
	if ml == nil {
		if ml, err = s.NewListener(addr.inner(), foreignOptions(s, set)); err != nil {
			return nil, foreignError(err, addr, set)
		}
	}
	l := &foreignListener{ml, make(chan mangos.ProtocolPipe), make(chan struct{}), sync.Once{}}
	s.listeners.Store(ml, l)
	if err := ml.Listen(); err != nil {
		s.unbound[addr] = ml
		return nil, wire.NetError(err)
	}
	delete(s.unbound, addr)
	return l, nil
}

type foreignListener struct {
	ml      mangos.Listener
	pipes   chan mangos.ProtocolPipe
	closed  chan struct{}
	closing sync.Once
}

func (l *foreignListener) Addr() net.Addr { return foreignAddr{l.ml.Address()} }

func (l *foreignListener) Accept() (net.Conn, error) {
	select {
	case pp := <-l.pipes:
		return newForeignConn(pp), nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *foreignListener) Close() error {
	l.closing.Do(func() { close(l.closed) })
	return l.ml.Close()
}

// dialForeign makes one dial over a mangos transport. If ctx is done first, the transport's dial continues, and its
// pipe is rejected.
func dialForeign(ctx context.Context, addr address, set *settings) (net.Conn, error) {
	limit := tcp.ConnectTimeout + set.HandshakeTimeout
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("no connection within %v", limit))
	defer cancel()
	pipes, over := make(chan mangos.ProtocolPipe), make(chan struct{})
	sock := protocol.MakeSocket(&socketProtocol{mangos.ProtocolInfo(set.info), func(pp mangos.ProtocolPipe) error {
		return handOver(pp, pipes, ctx.Done())
	}})
	d, err := sock.NewDialer(addr.inner(), foreignOptions(sock, set))
	if err != nil {
		return nil, foreignError(err, addr, set)
	}
	go func() {
		defer close(over)
		err = d.Dial()
		_ = d.Close() // prevents mangos from redialing
	}()
	select {
	case pp := <-pipes:
		<-over
		return newForeignConn(pp), nil
	case <-over:
		return nil, cmp.Or(wire.NetError(err), await.Cause(ctx))
	case <-ctx.Done():
		return nil, &abandonedDial{await.Cause(ctx), over}
	}
}

// foreignOptions returns the options for a listener or dialer on a mangos transport. It also sets the size limit on
// sock, which passes the limit on to transports that support one.
func foreignOptions(sock mangos.Socket, set *settings) map[string]any {
	_ = sock.SetOption(mangos.OptionMaxRecvSize, set.maxFrame) // fails only for negative sizes
	if set.TLS == nil {
		return nil
	}
	return map[string]any{mangos.OptionTLSConfig: set.TLS}
}

func foreignError(err error, a address, set *settings) error {
	if set.TLS != nil && errors.Is(err, mangos.ErrBadOption) {
		return fmt.Errorf("Config.TLS is set, but %s does not support TLS", a.scheme)
	}
	return wire.NetError(err)
}

// abandonedDial is the error for a dial that timed out or was canceled, but is still running in the transport.
type abandonedDial struct {
	error
	done <-chan struct{} // closed when the transport's dial returns
}

func (e *abandonedDial) Unwrap() error { return e.error }

// foreignConn presents a message-oriented mangos pipe as a stream of SP frames. One goroutine may read while another
// writes. The transport does not report why a pipe closed, so Read always reports that as io.EOF.
//
// Reads go through a net.Pipe. Writes do not, because a message must count as written only once the transport has
// accepted it.
type foreignConn struct {
	net.Conn
	pp              mangos.ProtocolPipe
	local, remote   net.Addr
	tls             *tls.ConnectionState
	finished        atomic.Bool
	arrived, passed atomic.Uint64 // messages received from the transport, and those that Read has completely consumed

	partial []byte // the incomplete frame being written
	writeBy time.Time
}

func newForeignConn(pp mangos.ProtocolPipe) *foreignConn {
	p := pp.(mangos.Pipe)
	option := func(name string) any { value, _ := p.GetOption(name); return value }
	here, there := net.Pipe()
	c := &foreignConn{Conn: here, pp: pp, local: foreignAddr{p.Address()}, remote: foreignAddr{p.Address()}}
	_ = assign(&c.local, option(mangos.OptionLocalAddr))
	_ = assign(&c.remote, option(mangos.OptionRemoteAddr))
	if state, ok := option(mangos.OptionTLSConnState).(tls.ConnectionState); ok {
		c.tls = &state
	}
	go func() { // exits when pp is closed
		defer there.Close()
		for m := pp.RecvMsg(); m != nil; m = pp.RecvMsg() {
			c.arrived.Add(1)
			length := binary.BigEndian.AppendUint64(nil, uint64(len(m.Header)+len(m.Body)))
			_, _ = there.Write(slices.Concat(length, m.Header, m.Body))
			c.passed.Add(1)
			m.Pipe = nil
			m.Free()
		}
	}()
	return c
}

func (c *foreignConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err == io.ErrClosedPipe {
		if err = net.ErrClosed; c.finished.Load() {
			err = io.EOF
		}
	}
	return n, err
}

// Write buffers b, and sends every message that is now complete. On error, the count includes only the bytes of
// messages that were sent.
func (c *foreignConn) Write(b []byte) (int, error) {
	for c.partial = append(c.partial, b...); len(c.partial) >= wire.LengthSize; {
		end := wire.LengthSize + int(binary.BigEndian.Uint64(c.partial))
		if end > len(c.partial) {
			break
		}
		if err := c.send(c.partial[wire.LengthSize:end]); err != nil {
			return max(0, len(b)-len(c.partial)), err
		}
		if c.partial = c.partial[end:]; len(c.partial) == 0 {
			c.partial = nil
		}
	}
	return len(b), nil
}

// send passes one message to the transport. It enforces the write deadline by closing the pipe, because mangos offers
// no other way.
func (c *foreignConn) send(body []byte) (err error) {
	m := mangos.NewMessage(len(body))
	m.Body = append(m.Body, body...)
	if !c.writeBy.IsZero() {
		late := time.AfterFunc(time.Until(c.writeBy), func() { _ = c.Close() })
		defer func() {
			if !late.Stop() && err != nil {
				err = os.ErrDeadlineExceeded
			}
		}()
	}
	if err = c.pp.SendMsg(m); err == mangos.ErrClosed {
		return io.EOF
	}
	return err
}

// Close closes the pipe in the background, because the transport may be blocked in a send.
func (c *foreignConn) Close() error {
	err := c.Conn.Close()
	go func() { _ = c.pp.Close() }()
	return err
}

// awaitQuiet waits until all messages have been read and the peer has briefly stopped sending, or ctx is done. It
// returns false if limit passes first. The required pause shrinks as the limit approaches, so that even a steady sender
// eventually counts as quiet.
func (c *foreignConn) awaitQuiet(ctx context.Context, limit time.Duration) bool {
	for end := time.Now().Add(limit); time.Now().Before(end); {
		passed := c.passed.Load()
		pause := time.Millisecond + min(time.Until(end), lingerTime)/10
		if !await.Sleep(ctx, pause) || c.arrived.Load() == passed {
			return true
		}
	}
	return false
}

// CloseWrite closes the whole pipe, because mangos has no half-close. Read then returns io.EOF, as if the peer had
// closed.
func (c *foreignConn) CloseWrite() error {
	c.finished.Store(true)
	return c.Close()
}

func (c *foreignConn) SetWriteDeadline(t time.Time) error { c.writeBy = t; return nil }
func (c *foreignConn) LocalAddr() net.Addr                { return c.local }
func (c *foreignConn) RemoteAddr() net.Addr               { return c.remote }

// foreignAddr is the address of a pipe whose transport does not provide one.
type foreignAddr struct{ url string }

func (foreignAddr) Network() string  { return "sp" }
func (a foreignAddr) String() string { return a.url }
