package peer

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
)

// framedTunnel is the sender's end of a splice at a relay of level 2. Its bytes travel as requests, one at a
// time in each direction, so it carries 64 KiB in a round trip.
type framedTunnel struct {
	net.Conn // a pipe that receive fills; it supplies Read and its deadline

	relay    control
	chunk    int                       // the most data in one frame
	deadline atomic.Pointer[time.Time] // of writes
}

// openFramedTunnel sends the frame that opens a splice to relay, at ep.
func (p *Pool) openFramedTunnel(ctx context.Context, relay string, ep codec.Endpoint, open codec.SpliceFrame) (net.Conn, error) {
	conn, err := p.handshake(ctx, handshake{kind: Calls, node: relay, ep: ep})
	if err != nil {
		return nil, err
	}
	t := &framedTunnel{relay: control{p, conn.(*sp.RequestConn), relay, ep.Instance}}
	opened, err := t.exchange(ctx, open)
	near, far := net.Pipe()
	t.Conn, t.chunk = near, int(p.spliceChunk(opened.Chunk))
	if err == nil && !p.crew.Start(func() { t.receive(far) }) {
		err = ErrClosed
	}
	if err != nil {
		t.Close()
		return nil, err
	}
	return t, nil
}

func (t *framedTunnel) exchange(ctx context.Context, f codec.SpliceFrame) (codec.SpliceFrame, error) {
	return spliceAnswer(t.relay.ping(ctx, SpliceTopic, f.Append(nil)))
}

// receive copies the peer's bytes to pipe, until either side closes.
func (t *framedTunnel) receive(pipe net.Conn) {
	defer pipe.Close()
	for {
		f, err := t.exchange(context.Background(), codec.SpliceFrame{Op: codec.SpliceRead})
		if err != nil || len(f.Data) == 0 {
			return
		}
		if _, err := pipe.Write(f.Data); err != nil {
			return
		}
	}
}

// Write returns when the relay's kernel has accepted b. A failed chunk counts as written,
// whatever the relay claims: it may have been forwarded.
func (t *framedTunnel) Write(b []byte) (n int, err error) {
	ctx := context.Background()
	if deadline := t.deadline.Load(); deadline != nil && !deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, *deadline)
		defer cancel()
	}
	for chunk := range slices.Chunk(b, t.chunk) {
		if isDone(t.relay.conn) {
			return n, io.ErrClosedPipe
		}
		n += len(chunk)
		if _, err := t.exchange(ctx, codec.SpliceFrame{Op: codec.SpliceWrite, Data: chunk}); err != nil {
			return n, err
		}
	}
	return n, nil
}

// CloseWrite ends the sending direction, without waiting for the relay.
func (t *framedTunnel) CloseWrite() error {
	t.relay.pool.crew.Start(func() { _, _ = t.exchange(context.Background(), codec.SpliceFrame{Op: codec.SpliceEnd}) })
	return nil
}

func (t *framedTunnel) Close() error { return errors.Join(t.Conn.Close(), t.relay.conn.Close()) }

func (t *framedTunnel) SetDeadline(at time.Time) error {
	t.deadline.Store(&at)
	return t.SetReadDeadline(at)
}

func (t *framedTunnel) SetWriteDeadline(at time.Time) error {
	t.deadline.Store(&at)
	return nil
}
