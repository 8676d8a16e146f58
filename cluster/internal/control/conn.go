// Package control implements the control connections that leaves and members keep to homes, and that package share also
// uses. They carry frames in both directions, and heartbeats that detect a dead peer. Package wire defines the frame
// formats.
package control

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	// maxQueued limits the bytes waiting to be written. Further frames are dropped, as packets would be.
	maxQueued = 1 << 20

	// maxRoundTrip caps the round-trip time that extends the timeouts, since a peer can claim any value.
	maxRoundTrip = 5 * time.Second

	frameHeader = 4 + 1
)

// ErrSilent means that the peer has missed its heartbeats.
var ErrSilent = errors.New("no data received")

// RejectedError is an error message that the peer sent instead of a frame, because it rejects this node's handshake.
type RejectedError struct{ Text string }

func (e *RejectedError) Error() string { return e.Text }

// Conn is one end of a control connection. One goroutine calls Write and Read for the first frames, and then Run.
// The other methods may be called concurrently.
type Conn struct {
	conn  net.Conn
	in    *bufio.Reader
	close func() // does not block
	wake  chan struct{}

	checks chan struct{} // buffered; see Check

	// closed stops further writes immediately, even before close takes effect, so that a revoked peer gets no more
	// frames.
	closed atomic.Bool

	mu        sync.Mutex
	heartbeat time.Duration
	schedule  Schedule
	silence   time.Duration // timeout of the current read
	roundTrip time.Duration
	asked     time.Time   // when the oldest unanswered heartbeat was sent
	echoWait  *time.Timer // fires when the latest heartbeat's echo arrives or is overdue
	heard     time.Time   // when bytes last arrived
	queue     []byte
	echo      bool // an echo must be sent
}

// NetConn returns the connection that was passed to New.
func (c *Conn) NetConn() net.Conn { return c.conn }

// New returns a control connection that runs on conn. Close calls close, which must make conn's reads and writes
// fail.
func New(conn net.Conn, close func(), heartbeat, roundTrip time.Duration) *Conn {
	c := &Conn{conn: conn, close: close, wake: make(chan struct{}, 1), heartbeat: heartbeat, roundTrip: min(roundTrip, maxRoundTrip)}
	c.checks = make(chan struct{}, 1)
	c.schedule.Ticker = await.NewAlignedTicker()
	c.in = bufio.NewReaderSize(idleTimeoutReader{c}, 512)
	return c
}

// idleTimeoutReader resets the read deadline on every read, so that a slow frame does not time out while data keeps
// arriving.
type idleTimeoutReader struct{ c *Conn }

func (r idleTimeoutReader) Read(b []byte) (int, error) {
	c := r.c
	c.mu.Lock()
	c.resetReadDeadlineLocked()
	c.mu.Unlock()
	n, err := c.conn.Read(b)
	c.mu.Lock()
	defer c.mu.Unlock()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return n, fmt.Errorf("%w for %v", ErrSilent, c.silence.Round(100*time.Millisecond))
	}
	c.heard = time.Now()
	return n, err
}

func (c *Conn) SetHeartbeatInterval(heartbeat time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.heartbeat = heartbeat
}

// Close closes the connection without blocking. It may be called more than once.
func (c *Conn) Close() {
	c.closed.Store(true)
	c.close()
}

func (c *Conn) LocalAddr() net.Addr  { return c.conn.LocalAddr() }
func (c *Conn) RemoteAddr() net.Addr { return c.conn.RemoteAddr() }

// RoundTrip returns the recent round-trip time, including queuing delay.
func (c *Conn) RoundTrip() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.roundTrip
}

func AppendFrame(b []byte, kind byte, body ...[]byte) []byte {
	start := len(b)
	b = append(b, 0, 0, 0, 0, kind)
	for _, part := range body {
		b = append(b, part...)
	}
	binary.BigEndian.PutUint32(b[start:], uint32(len(b)-start-frameHeader))
	return b
}

// Write writes a frame synchronously. It must not be called after Run.
func (c *Conn) Write(kind byte, body []byte) error {
	_, err := c.conn.Write(AppendFrame(nil, kind, body))
	return err
}

// Read returns the next frame. The caller owns the body.
func (c *Conn) Read() (kind byte, body []byte, err error) {
	first, err := c.in.Peek(1)
	if err != nil {
		return 0, nil, err
	}
	if first[0] == wire.KindError { // no valid frame length starts with this byte
		text, _ := c.in.Peek(c.in.Buffered())
		return 0, nil, &RejectedError{string(text)}
	}
	var header [frameHeader]byte
	if _, err := io.ReadFull(c.in, header[:]); err != nil {
		return 0, nil, err
	}
	size := binary.BigEndian.Uint32(header[:])
	if size > wire.MaxFrame {
		return 0, nil, fmt.Errorf("a frame of %d bytes is too large", size)
	}
	body = make([]byte, size)
	_, err = io.ReadFull(c.in, body)
	return header[frameHeader-1], body, err
}

// Send queues a frame without blocking. It returns false if the queue is full.
func (c *Conn) Send(kind byte, body []byte) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.queue) >= maxQueued {
		return false
	}
	c.queue = AppendFrame(c.queue, kind, body)
	c.Wake()
	return true
}

// SendOrClose is like Send, but closes the connection if the queue is full. It suits frames that describe a state, which
// the next connection starts by sending again.
func (c *Conn) SendOrClose(kind byte, body []byte) {
	if !c.Send(kind, body) {
		c.Close()
	}
}

// Wake makes Run call Handler.More.
func (c *Conn) Wake() { await.Signal(c.wake) }

type Handler struct {
	// Frame is called for each frame except heartbeats and echoes. An error closes the connection.
	Frame func(kind byte, body []byte) error

	// More, if not nil, is called to append frames whenever the connection can accept them. This lets the owner keep
	// pending updates as state, where they coalesce, rather than in a queue.
	More func(b []byte) []byte

	// Late is set only on the end that sends heartbeats. It is called when IsLate may have become true.
	Late func()
}

// Run serves the connection until it fails, closes it, and returns the cause.
func (c *Conn) Run(h Handler) error {
	var writing sync.WaitGroup
	defer writing.Wait()
	defer c.Close()
	ended := make(chan struct{})
	defer close(ended)
	writing.Go(func() { c.write(h.More, ended) })
	if h.Late != nil {
		writing.Go(func() { c.sendHeartbeats(h.Late, ended) })
	}
	for {
		kind, body, err := c.Read()
		switch {
		case err != nil:
			// The error is returned below.
		case kind == wire.FrameHeartbeat:
			c.noteHeartbeat(wire.ParseHeartbeat(body))
		case kind == wire.FrameEcho:
			c.noteEcho()
		default:
			err = h.Frame(kind, body)
		}
		if err != nil {
			return err
		}
	}
}

func (c *Conn) write(more func([]byte) []byte, ended <-chan struct{}) {
	var b []byte
	for {
		c.mu.Lock()
		b = append(b[:0], c.queue...)
		if c.echo {
			b = AppendFrame(b, wire.FrameEcho, nil)
		}
		c.queue, c.echo = nil, false
		c.mu.Unlock()
		if more != nil {
			b = more(b)
		}
		if c.closed.Load() {
			return
		}
		if len(b) > 0 {
			if _, err := c.conn.Write(b); err != nil {
				c.Close()
				return
			}
			continue
		}
		b = nil
		select {
		case <-c.wake:
		case <-ended:
			return
		}
	}
}
