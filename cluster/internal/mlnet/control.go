package mlnet

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/openfiles"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// ErrLeaf is returned for all of memberlist's sends while the node is a leaf. memberlist treats it as a local error,
// and so does not suspect the peer.
var ErrLeaf = errors.New("skipped because this node is a leaf")

// ControlStream is an authenticated stream that bypasses memberlist. Shutdown closes it.
type ControlStream struct {
	net.Conn
	TLS       *tls.ConnectionState // nil without a gossip key
	Context   context.Context      // cancelled when the stream closes
	End       func()               // closes the stream without blocking
	RoundTrip time.Duration        // duration of the TCP handshake; 0 for an inbound stream
	Spliced   bool                 // this end dialed, and a relay or proxy forwards the stream

	in  *bufio.Reader // buffered input; nil once drained
	raw net.Conn      // the connection beneath TLS
}

// CheckOpenFiles returns an error if the process had nearly run out of file descriptors when it accepted the stream.
func (cs *ControlStream) CheckOpenFiles() error { return openfiles.Check(cs.raw) }

func (cs *ControlStream) Progress() underlay.Progress {
	progress, _ := tcp.Progress(cs.raw)
	return progress
}

func (cs *ControlStream) Read(b []byte) (int, error) {
	if cs.in != nil && cs.in.Buffered() > 0 {
		return cs.in.Read(b)
	}
	cs.in = nil
	return cs.Conn.Read(b)
}

func newControlStream(s *stream) *ControlStream {
	// Disable TCP keepalives. Heartbeats replace them, and they would wake an idle leaf.
	tcp.SetKeepAlive(s.raw, net.KeepAliveConfig{})
	cs := &ControlStream{Conn: s.Conn, Context: s.ctx, End: s.cancel, in: s.in, raw: s.raw}
	s.in = nil // s lives as long as the connection, so let cs free the buffer once it is drained
	if c, ok := s.Conn.(*tls.Conn); ok {
		cs.TLS = new(c.ConnectionState())
	}
	return cs
}

// OpenControl opens a control stream to addr, and calls connected after the TCP handshake. Once the stream is open, ctx
// has no effect on it.
func (t *Transport) OpenControl(ctx context.Context, via DialFunc, addr netip.AddrPort, connected func()) (*ControlStream, error) {
	var roundTrip time.Duration
	conn, raw, err := t.connect(ctx, via, addr.String(), t.StreamTimeout, func(took time.Duration) {
		roundTrip = took
		connected()
	})
	if err != nil {
		return nil, err
	}
	stream := newControlStream(t.newStream(t.ctx, conn, raw))
	stream.RoundTrip = roundTrip
	_, stream.Spliced = raw.(*underlay.Spliced)
	t.noteReached(via, conn, addr)
	_, _ = conn.Write(wire.ControlOpening(t.Label)) // the first read reports any failure, possibly with the peer's reason
	return stream, nil
}

// beginsControl reports whether an inbound stream starts with wire.ControlOpening, and consumes the opening if so.
func (s *stream) beginsControl() (bool, error) {
	opening := wire.ControlOpening(s.t.Label)
	s.in = bufio.NewReaderSize(s.Conn, wire.RequestHead)
	_ = s.SetReadDeadline(time.Now().Add(s.t.StreamTimeout))
	defer s.SetReadDeadline(time.Time{})
	for n := 1; n <= len(opening); n++ { // peek byte by byte, because the peer may be waiting for a reply
		begun, err := s.in.Peek(n)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return false, err
		}
		if !bytes.Equal(begun, opening[:n]) {
			return false, nil
		}
	}
	_, err := s.in.Discard(len(opening))
	return true, err
}
