package peer

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/sp"
)

// tunnel is the sender's end of a splice: a net.Conn whose bytes travel as requests to the relay.
//
// It has a connection of its own to the relay's endpoint for calls. So a splice needs no further
// port, is authenticated like any call, and ends with that connection.
type tunnel struct {
	net.Conn // a pipe that receive fills; it supplies Read and its deadline

	relay    control
	chunk    int                       // the most data in one frame
	deadline atomic.Pointer[time.Time] // of writes
}

// tunnelNetwork makes package sp dial into a tunnel.
type tunnelNetwork struct {
	underlay.Network // nil: a dial does not listen
	tunnel           *tunnel
}

func (n tunnelNetwork) DialContext(context.Context, string) (net.Conn, error) { return n.tunnel, nil }

// openTunnel asks relay to connect to one endpoint of node.
func (p *Pool) openTunnel(ctx context.Context, relay string, kind Kind, node string, instance uint64) (*tunnel, error) {
	ep, err := p.Directory.Lookup(relay, ServiceCalls)
	if err != nil {
		return nil, err
	}
	conn, err := p.handshake(ctx, handshake{kind: Calls, node: relay, ep: ep})
	if err != nil {
		return nil, err
	}
	t := &tunnel{relay: control{p, conn.(*sp.RequestConn), relay, ep.Instance}}
	ctx, cancel := context.WithTimeout(ctx, p.TimeFor(relay, 2*dialTrips, 3*DialTimeout))
	defer cancel()
	opened, err := t.exchange(ctx, codec.SpliceFrame{
		Op: codec.SpliceCalls + codec.SpliceOp(kind), Chunk: p.spliceChunk(math.MaxUint32), Instance: instance, Data: []byte(node),
	})
	if err == errOldRelay {
		t.relay.noteProtocol(1)
	}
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

func (t *tunnel) exchange(ctx context.Context, f codec.SpliceFrame) (codec.SpliceFrame, error) {
	reply, err := t.relay.ping(ctx, SpliceTopic, f.Append(nil))
	switch {
	case err != nil:
		// Only the text: ErrNotSent of this connection says nothing about a message inside.
		return codec.SpliceFrame{}, errors.New(err.Error())
	case reply.Status != codec.StatusOK:
		return codec.SpliceFrame{}, errors.New(cmp.Or(reply.Text, reply.Status.String()))
	case reply.Body == nil:
		return codec.SpliceFrame{}, errOldRelay
	}
	return codec.ParseSpliceFrame(reply.Body)
}

// receive copies the peer's bytes to pipe, until either side closes.
func (t *tunnel) receive(pipe net.Conn) {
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
func (t *tunnel) Write(b []byte) (n int, err error) {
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
func (t *tunnel) CloseWrite() error {
	t.relay.pool.crew.Start(func() { _, _ = t.exchange(context.Background(), codec.SpliceFrame{Op: codec.SpliceEnd}) })
	return nil
}

func (t *tunnel) Close() error { return errors.Join(t.Conn.Close(), t.relay.conn.Close()) }

func (t *tunnel) SetDeadline(at time.Time) error {
	t.deadline.Store(&at)
	return t.SetReadDeadline(at)
}

func (t *tunnel) SetWriteDeadline(at time.Time) error {
	t.deadline.Store(&at)
	return nil
}
