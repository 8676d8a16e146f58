package mlnet

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
)

// DialFunc opens the connection for a stream, for example through a relay or to another address of the peer. A nil
// DialFunc means a direct connection to the stream's address.
type DialFunc func(context.Context) (net.Conn, error)

// DialTicket attaches a context to one stream that memberlist dials. memberlist takes no context, but passes the peer's
// node name to its transport. The caller therefore gives memberlist the ticket's Name as the node name, and the
// transport looks up the ticket.
type DialTicket struct {
	Name    string
	DialErr error // the dial error, which memberlist would reduce to text
	ctx     context.Context
	via     DialFunc
	stream  *stream
}

// NewTicket registers a ticket. The caller must call end, which closes the stream.
func (t *Transport) NewTicket(ctx context.Context, via DialFunc) (ticket *DialTicket, end func()) {
	ticket = &DialTicket{ctx: ctx, via: via, Name: fmt.Sprint("call-", t.Tickets.Add(1))}
	t.tickets.Store(ticket.Name, ticket)
	return ticket, func() {
		t.tickets.Delete(ticket.Name)
		if ticket.stream != nil {
			_ = ticket.stream.Close()
		}
	}
}

// AwaitClose waits until the peer has finished with the stream.
func (ticket *DialTicket) AwaitClose(limit time.Duration) error {
	_ = ticket.stream.SetReadDeadline(time.Now().Add(limit))
	if _, err := ticket.stream.Conn.Read(make([]byte, 1)); err != io.EOF {
		return err
	}
	return nil
}

// ReadErr returns the reason why the transport stopped reading the peer's response, which memberlist would reduce to
// text.
func (ticket *DialTicket) ReadErr() error {
	if ticket.stream == nil {
		return nil
	}
	return ticket.stream.err
}

// ticketConn prevents memberlist from closing a ticket's stream.
type ticketConn struct{ *stream }

func (ticketConn) Close() error { return nil }

// ErrInSync is returned for a periodic state exchange that is skipped because it is unnecessary.
var ErrInSync = errors.New("skipped because the digests match")

func (t *Transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.open(t.ctx, nil, addr, timeout)
}

func (t *Transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	registered, hasTicket := t.tickets.Load(a.Name)
	// A dial without a ticket was initiated by memberlist, for a probe or a periodic state exchange.
	if !hasTicket && t.Leaf.Load() {
		return nil, ErrLeaf
	}
	var via DialFunc
	if t.Route != nil {
		via = t.Route(a.Name, a.Addr)
	}
	if !hasTicket && timeout != t.StreamTimeout { // only probes use another timeout: the rest of their interval
		if conn := t.awaitLateAck(a.Name); conn != nil {
			return conn, nil
		}
		if t.OnMissedAck != nil {
			t.OnMissedAck()
		}
		s, err := t.openProbe(t.ctx, via, a.Addr, a.Name, timeout)
		return probeConn{s}, err
	}
	if !hasTicket && t.NeedsExchange != nil && !t.NeedsExchange() {
		return nil, ErrInSync
	}
	if !hasTicket && !t.distances.allowExchange(a.Name) {
		return nil, ErrLinkFull
	}
	if !hasTicket {
		return t.open(t.ctx, via, a.Addr, timeout)
	}
	ticket := registered.(*DialTicket)
	ticket.stream, ticket.DialErr = t.open(ticket.ctx, ticket.via, a.Addr, timeout)
	return ticketConn{ticket.stream}, ticket.DialErr
}

// open dials and authenticates within timeout. The stream is closed when ctx is done.
func (t *Transport) open(ctx context.Context, via DialFunc, addr string, timeout time.Duration, protocols ...string) (*stream, error) {
	conn, raw, err := t.connect(ctx, via, addr, timeout, func(time.Duration) {}, protocols...)
	if err != nil {
		return nil, err
	}
	s := t.newStream(ctx, conn, raw)
	s.dialed, _ = netip.ParseAddrPort(addr)
	t.noteReached(via, conn, s.dialed)
	return s, nil
}

// connect calls connected with the duration of the TCP handshake.
func (t *Transport) connect(ctx context.Context, via DialFunc, addr string, timeout time.Duration, connected func(time.Duration), protocols ...string) (conn, raw net.Conn, err error) {
	dialing, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer context.AfterFunc(t.ctx, cancel)()
	begun := time.Now()
	if raw, err = t.dial(dialing, via, addr); err != nil {
		return nil, nil, err
	}
	connected(time.Since(begun))
	if l, ok := ctx.Value(limitKey{}).(*timeLimit); ok {
		l.fitTrips(time.Since(begun))
	}
	conn, err = t.Client(dialing, raw, protocols...)
	return conn, raw, err
}

func (t *Transport) noteReached(via DialFunc, conn net.Conn, addr netip.AddrPort) {
	if t.OnReached == nil || t.Identity == nil || via != nil {
		// A connection opened by via may not have gone to addr.
		return
	}
	if peer, err := t.Identity.Peer(new(conn.(*tls.Conn).ConnectionState())); err == nil {
		t.OnReached(peer.Name, addr)
	}
}

func (t *Transport) dial(ctx context.Context, via DialFunc, addr string) (net.Conn, error) {
	if via != nil {
		return via(ctx)
	}
	return t.Network.DialContext(ctx, addr)
}
