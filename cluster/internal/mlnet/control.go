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

// ErrLeaf is why memberlist gets nothing sent while the node is a leaf. It suspects nobody after a local error.
var ErrLeaf = errors.New("skipped because this node is a leaf")

// ControlStream is an authenticated stream that memberlist does not see. It ends with Shutdown at the latest.
type ControlStream struct {
	net.Conn
	TLS       *tls.ConnectionState // nil without a gossip key
	Context   context.Context      // ends with it
	End       func()               // closes it, and does not wait
	RoundTrip time.Duration        // of TCP's handshake; 0 if it was accepted
	Spliced   bool                 // a third node or a proxy copies it, and this end has dialed

	in  *bufio.Reader // nil: Conn
	raw net.Conn      // under its TLS
}

// CheckOpenFiles returns an error if the process had nearly run out of file descriptors when it accepted the stream.
func (cs *ControlStream) CheckOpenFiles() error { return openfiles.Check(cs.raw) }

// Progress reports on the bytes that were written. It is the zero value where the system does not tell.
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
	tcp.SetKeepAlive(s.raw, net.KeepAliveConfig{}) // beats do that work, and its probes would wake a leaf between them
	cs := &ControlStream{Conn: s.Conn, Context: s.ctx, End: s.cancel, in: s.in, raw: s.raw}
	s.in = nil // s lasts as long as the connection, and cs frees the buffer when it is empty
	if c, ok := s.Conn.(*tls.Conn); ok {
		cs.TLS = new(c.ConnectionState())
	}
	return cs
}

// OpenControl connects to addr within ctx, and calls connected after TCP's handshake. The result outlasts ctx.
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
	_, _ = conn.Write(wire.ControlOpening(t.Label)) // a failure shows at the first read, which may also have the reason
	return stream, nil
}

// beginsControl reports whether an inbound stream begins with wire.ControlOpening, which it then consumes.
func (s *stream) beginsControl() (bool, error) {
	opening := wire.ControlOpening(s.t.Label)
	s.in = bufio.NewReaderSize(s.Conn, wire.RequestHead)
	_ = s.SetReadDeadline(time.Now().Add(s.t.StreamTimeout))
	defer s.SetReadDeadline(time.Time{})
	for n := 1; n <= len(opening); n++ { // byte by byte: the peer may be waiting for a reply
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
