package mlnet

import (
	"context"
	"errors"
	"io"
	"net"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/tcp"
)

// This file accepts connections on the gossip port, and passes them to memberlist or to Config.OnPreamble.

// When all handshake slots are in use, up to maxSurplus more connections get surplusTime to send a preamble.
// Otherwise, a mass join or idle unauthenticated connections would block all mailbox connections.
const (
	maxSurplus  = 256
	surplusTime = 250 * time.Millisecond
)

func (t *Transport) acceptStreams() {
	retry := await.Backoff{Min: 5 * time.Millisecond, Max: time.Second}
	var backlog tcp.Backlog
	for {
		conn, err := t.tcp.Accept()
		if err != nil {
			if !retry.Sleep(t.ctx) {
				return
			}
			t.Log.Warn("cannot accept gossip streams", "err", err)
			continue
		}
		retry.Reset()
		if backlog.IsOverdue(conn) && !t.Hidden.Load() {
			t.rejectSurplus(conn)
			_ = conn.Close()
			continue
		}
		t.Accept(conn)
	}
}

// rejectSurplus reports that the node has no capacity for conn. The caller closes conn.
func (t *Transport) rejectSurplus(conn net.Conn) {
	if t.Identity != nil { // without certificates, the dialer may not speak TLS
		tcp.ReportOverload(conn)
	}
	t.OnReject(conn.RemoteAddr(), ErrHandshakes)
}

// Accept handles conn as if it had arrived at the gossip port. It does not block.
func (t *Transport) Accept(conn net.Conn) {
	ctx, release := t.withinHandshakeTime(conn.RemoteAddr())
	admitting := false
	switch {
	case t.Hidden.Load():
		// A hidden node responds to no one before its first join.
	case t.Handshakes.Acquire(ctx, conn.RemoteAddr(), 1):
		admitting = t.tasks.Start(func() { t.admit(ctx, release, conn) })
	case t.surplus.Acquire(ctx, conn.RemoteAddr(), 1):
		admitting = t.tasks.Start(func() { t.admitSurplus(ctx, release, conn) })
	default:
		t.rejectSurplus(conn)
	}
	if !admitting {
		release()
		_ = conn.Close()
	}
}

type opening struct {
	first    byte
	preamble []byte // the preamble's body; nil for gossip
}

func readOpening(conn net.Conn) (o opening, err error) {
	var first [1]byte
	if _, err := io.ReadFull(conn, first[:]); err != nil {
		return o, err
	}
	if o.first = first[0]; wire.IsPreamble(o.first) {
		o.preamble, err = wire.ReadPreamble(conn)
	}
	return o, err
}

// openInbound reads the start of an inbound connection. It returns a preamble if the peer sends one, either directly or
// after a cover handshake (see cover.go). Otherwise it returns an authenticated gossip stream.
func (t *Transport) openInbound(ctx context.Context, raw net.Conn) (opening, net.Conn, error) {
	o, err := readOpening(raw)
	if err != nil || o.preamble != nil {
		return o, nil, err
	}
	records := &recordConn{Conn: &rewoundConn{Conn: raw, read: []byte{o.first}}, bounded: o.first == wire.KindTLS}
	conn, err := t.Server(ctx, records)
	if err != nil || !isCover(conn) {
		records.bounded = false
		return o, conn, err
	}
	o, err = readOpening(raw)
	if err == nil && o.preamble == nil {
		err = errAfterCover
	}
	return o, nil, err
}

// ctx bounds the handshake, and release cancels ctx.
func (t *Transport) admit(ctx context.Context, release func(), raw net.Conn) {
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	o, conn, err := t.openInbound(ctx, raw)
	late := !stop() || ctx.Err() != nil
	release()
	switch peer := raw.RemoteAddr(); {
	case t.ctx.Err() != nil:
		// Shutdown interrupted the handshake, which is not the peer's fault.
	case late && (err == nil || IsPeerClosed(err) || errors.Is(err, ctx.Err())): // a rejection is reported with its own reason, even if it was late
		t.OnReject(peer, ErrSilentPeer)
	case err != nil:
		t.OnReject(peer, &HandshakeError{err})
	case o.preamble != nil:
		t.OnPreamble(t.ctx, raw, o.first, o.preamble)
		return
	default:
		t.serve(t.newStream(t.ctx, conn, raw))
		return
	}
	_ = raw.Close()
}

// admitSurplus is like admit for a connection that got no handshake slot. It accepts only a preamble.
func (t *Transport) admitSurplus(ctx context.Context, release func(), raw net.Conn) {
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	timer := time.AfterFunc(surplusTime, release)
	o, err := readOpening(raw)
	inTime := stop()
	timer.Stop()
	release()
	if inTime && err == nil && o.preamble != nil {
		t.OnPreamble(t.ctx, raw, o.first, o.preamble)
		return
	}
	t.rejectSurplus(raw)
	_ = raw.Close()
}

type rewoundConn struct {
	net.Conn
	read []byte
}

func (c *rewoundConn) Read(b []byte) (int, error) {
	if len(c.read) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.read)
	c.read = c.read[n:]
	return n, nil
}
