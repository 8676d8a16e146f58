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

// Other mangos transports (inproc, ipc, ws) appear to the roles as a net.Listener and a net.Conn.
// Only they pass through mangos' core. Their own handshakes have no deadline and no limit, and
// their dials cannot be canceled.

// socketProtocol is a mangos protocol that only hands over its pipes. mangos' raw protocols would
// not do: their queues cannot be bounded in bytes, awaited or taken back.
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

// handOver sends pp to a waiting Accept or dial, unless that has ended.
func handOver(pp mangos.ProtocolPipe, to chan<- mangos.ProtocolPipe, ended <-chan struct{}) error {
	select {
	case to <- pp:
		return nil
	case <-ended:
		return ErrClosed
	}
}

// foreignSocket holds a Socket's foreign listeners. It is never closed, only they and their pipes
// are: mangos' core deadlocks when a socket closes while it adds a pipe.
type foreignSocket struct {
	mangos.Socket
	listeners sync.Map                    // *foreignListener by mangos.Listener
	unbound   map[address]mangos.Listener // failed to listen; used again, because mangos never frees one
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

// dialForeign dials once. When ctx ends first, the transport's dial goes on and its pipe is rejected.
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
		_ = d.Close() // it would dial again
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

// foreignOptions returns a listener's or dialer's options. The size limit is set on the socket,
// which passes it to the transports that have one.
func foreignOptions(sock mangos.Socket, set *settings) map[string]any {
	_ = sock.SetOption(mangos.OptionMaxRecvSize, set.maxFrame) // fails for negative sizes only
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

// abandonedDial is the error of a dial that goes on.
type abandonedDial struct {
	error
	done <-chan struct{} // closed when it has ended
}

func (e *abandonedDial) Unwrap() error { return e.error }

// foreignConn presents a pipe of whole messages as a stream of SP frames. One goroutine may read
// and one may write. The transport does not say why a pipe ended, so every end reads as io.EOF.
//
// Reads come through a net.Pipe. Writes do not, because a message must count as written only when
// the transport has it.
type foreignConn struct {
	net.Conn
	pp              mangos.ProtocolPipe
	local, remote   net.Addr
	tls             *tls.ConnectionState
	finished        atomic.Bool   // by CloseWrite
	arrived, passed atomic.Uint64 // messages that the transport has brought, and those that Read has taken whole

	partial []byte // of the frame being written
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
	go func() { // ends with pp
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

// Write sends the messages that b completes. After an error it counts the bytes of sent messages only.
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

// send passes one message to the transport. Only closing the pipe can enforce the deadline.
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

// Close does not wait for the transport, which may be blocked in a send.
func (c *foreignConn) Close() error {
	err := c.Conn.Close()
	go func() { _ = c.pp.Close() }()
	return err
}

// awaitQuiet waits until all is read and the peer pauses, or ctx ends. It returns false if limit passes first.
// The pause that it asks for shrinks with the time left, so that one is found between the messages of a steady sender.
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

// CloseWrite closes the pipe, which has no half close. The reader takes that for the peer's end.
func (c *foreignConn) CloseWrite() error {
	c.finished.Store(true)
	return c.Close()
}

func (c *foreignConn) SetWriteDeadline(t time.Time) error { c.writeBy = t; return nil }
func (c *foreignConn) LocalAddr() net.Addr                { return c.local }
func (c *foreignConn) RemoteAddr() net.Addr               { return c.remote }

// foreignAddr is the address of a pipe whose transport gives none.
type foreignAddr struct{ url string }

func (foreignAddr) Network() string  { return "sp" }
func (a foreignAddr) String() string { return a.url }
