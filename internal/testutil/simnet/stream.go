package simnet

import (
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	window     = 256 << 10 // limits the bytes in flight, and separately the unread bytes
	segmentMax = 64 << 10

	// A lost segment is retransmitted with exponential backoff, from repeatMin to repeatMax.
	repeatMin = 200 * time.Millisecond
	repeatMax = 2 * time.Minute
)

var (
	errReset    = os.NewSyscallError("read", syscall.ECONNRESET)
	errTimedOut = os.NewSyscallError("read", syscall.ETIMEDOUT)
	errPipe     = os.NewSyscallError("write", syscall.EPIPE)
)

// A stream is one end of a TCP connection.
type stream struct {
	p             *Process
	n             *Network
	ends          pair  // from this end to the peer
	path          *path // the path of outgoing data
	local, remote netip.AddrPort
	peer          *stream
	dialed        bool
	reusable      bool // DialFrom may share its port
	readable      sync.Cond
	writable      sync.Cond

	// Guarded by n.mu.
	unsent      []segment // written, and waiting for a rate-limited path
	unsentBytes int
	written     uint64
	acks

	queue    []segment   // in flight
	queued   int         // bytes in queue
	timer    *time.Timer // fires when the head of queue is due
	stalled  bool        // the peer's receive buffer is full
	buf      []byte      // received and not read
	eof      bool        // the peer's FIN follows buf
	finished bool        // set by CloseWrite or Close
	lost     bool        // set by LoseStreams
	resets   bool        // set by SetLinger
	closed   bool
	err      error
	reading  deadline
	writing  deadline
}

type segment struct {
	data        []byte
	fin         bool
	sent        time.Time
	due         time.Time     // when it arrives, or is retransmitted
	nextTimeout time.Duration // if the segment was lost, the timeout to use if it is lost again; otherwise 0

	stopped int // consecutive transmissions that a partition has dropped
}

func newStream(p *Process, ends pair, port uint16, remote netip.AddrPort) *stream {
	s := &stream{p: p, n: p.n, ends: ends, path: p.n.pathLocked(ends), local: netip.AddrPortFrom(ends.from.ip, port), remote: remote}
	s.readable.L, s.writable.L = &s.n.mu, &s.n.mu
	s.reading.changed, s.writing.changed = &s.readable, &s.writable
	p.sockets[s] = struct{}{}
	return s
}

func (s *stream) Read(b []byte) (int, error) {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	for {
		switch {
		case s.closed:
			return 0, s.opError("read", net.ErrClosed)
		case s.reading.passed():
			return 0, s.opError("read", os.ErrDeadlineExceeded)
		case s.p.stalled:
		case len(s.buf) > 0:
			n := copy(b, s.buf)
			if s.buf = s.buf[n:]; len(s.buf) == 0 {
				s.buf = nil
			}
			if s.peer.stalled {
				s.peer.stalled = false
				s.peer.scheduleDeliveryLocked(0)
			}
			return n, nil
		case s.eof:
			return 0, io.EOF
		case s.err != nil:
			return 0, s.opError("read", s.err)
		case len(b) == 0:
			return 0, nil
		}
		s.readable.Wait()
	}
}

func (s *stream) Write(b []byte) (written int, err error) {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	if len(b) == 0 && s.err != nil {
		return 0, s.opError("write", s.err)
	}
	for len(b) > 0 {
		switch {
		case s.closed:
			return written, s.opError("write", net.ErrClosed)
		case s.writing.passed():
			return written, s.opError("write", os.ErrDeadlineExceeded)
		case s.err != nil:
			return written, s.opError("write", s.err)
		case s.finished:
			return written, s.opError("write", errPipe)
		case s.writableBytesLocked() > 0:
			size := min(len(b), s.writableBytesLocked(), segmentMax)
			s.pushLocked(segment{data: slices.Clone(b[:size])})
			b = b[size:]
			written += size
			continue
		}
		s.writable.Wait()
	}
	return written, nil
}

func (s *stream) writableBytesLocked() int {
	if s.path.fault.Rate > 0 {
		return unsentMax - s.unsentBytes
	}
	return window - s.queued - s.unsentBytes
}

// pushLocked transmits or buffers a segment. Segments arrive in order.
func (s *stream) pushLocked(g segment) {
	s.written += uint64(len(g.data))
	if s.path.fault.Rate == 0 && len(s.unsent) == 0 {
		s.transmitLocked(g)
		return
	}
	s.unsent = append(s.unsent, g)
	s.unsentBytes += len(g.data)
	s.n.offerLocked(s)
}

func (s *stream) transmitLocked(g segment) {
	s.n.counts.Segments++
	s.p.host.countSentLocked(s.ends, len(g.data))
	route := s.path
	route.occupy(len(g.data))
	took, lost := route.delay(&route.segments)
	switch {
	case lost && route.fault.Rate > 0 && len(s.unsent) > 0:
		// Fast retransmit: the following segments reveal the loss after a round trip.
		s.n.counts.Repeated++
		took += 2 * (latency + route.fault.Latency)
	case lost:
		took, g.nextTimeout = repeatMin, 2*repeatMin
	}
	g.sent = time.Now()
	g.due = g.sent.Add(took)
	if last := len(s.queue) - 1; last >= 0 && g.due.Before(s.queue[last].due) {
		g.due = s.queue[last].due
	}
	s.queue = append(s.queue, g)
	s.queued += len(g.data)
	if len(s.queue) == 1 {
		s.scheduleDeliveryLocked(took)
	}
}

func (s *stream) scheduleDeliveryLocked(d time.Duration) {
	if s.timer == nil {
		s.timer = time.AfterFunc(d, s.deliver)
	} else {
		s.timer.Reset(d)
	}
}

func (s *stream) deliver() {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	defer s.n.offerLocked(s)
	now := time.Now()
	for len(s.queue) > 0 && s.err == nil {
		g := s.queue[0]
		answered := s.peer.closed && !g.fin // the peer's host responds with a reset
		switch {
		case g.due.After(now):
			s.scheduleDeliveryLocked(g.due.Sub(now))
			return
		case s.lost, s.path.fault.Cut, answered && s.peer.path.fault.Cut:
			s.n.counts.Repeated++
			s.queue[0].stopped++
			s.scheduleDeliveryLocked(min(max(repeatMin, now.Sub(g.due)), repeatMax)) // each wait equals the sum of the previous ones
			return
		case g.nextTimeout > 0:
			s.resendLocked(&s.queue[0], now)
			return
		case answered:
			s.failLocked(errReset)
			return
		case len(s.peer.buf) >= window:
			s.stalled = true
			s.queue[0].stopped = 0 // a full receiver still answers
			return
		}
		s.queue = s.queue[1:]
		s.queued -= len(g.data)
		s.expectAckLocked(g, now)
		s.peer.p.host.countReceivedLocked(s.ends, len(g.data))
		if !s.peer.closed {
			s.peer.buf = append(s.peer.buf, g.data...)
			s.peer.eof = s.peer.eof || g.fin
			s.peer.readable.Broadcast()
		}
		if s.unsentBytes == 0 {
			s.writable.Broadcast()
		}
	}
	s.n.tidyLocked(s)
}

func (s *stream) resendLocked(g *segment, now time.Time) {
	s.n.counts.Repeated++
	route := s.path
	took, lost := route.delay(&route.segments)
	if lost {
		took, g.nextTimeout = g.nextTimeout, min(2*g.nextTimeout, repeatMax)
	} else {
		g.nextTimeout = 0
	}
	g.due = now.Add(took)
	s.scheduleDeliveryLocked(took)
}

func (s *stream) deliverPartLocked(part float64) {
	if len(s.queue) > 0 && !s.peer.closed && len(s.peer.buf) < window {
		data := s.queue[0].data
		s.peer.buf = append(s.peer.buf, data[:int(part*float64(len(data)))]...)
	}
}

func (s *stream) failLocked(err error) {
	if s.err != nil {
		return
	}
	s.err = err
	s.queue, s.queued = nil, 0
	s.unsent, s.unsentBytes = nil, 0
	if s.timer != nil {
		s.timer.Stop()
	}
	s.readable.Broadcast()
	s.writable.Broadcast()
	s.n.tidyLocked(s)
}

func (n *Network) tidyLocked(s *stream) {
	over := func(s *stream) bool { return s.err != nil || s.closed && len(s.queue)+len(s.unsent) == 0 }
	if !over(s) || !over(s.peer) {
		return
	}
	if !s.dialed {
		s = s.peer
	}
	if i := slices.Index(n.streams, s); i >= 0 {
		n.streams = slices.Delete(n.streams, i, i+1)
	}
}

// Close closes the stream in both directions. Written data still arrives, unless this end has unread data, in which
// case the peer gets a reset.
func (s *stream) Close() error {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	if s.closed {
		return s.opError("close", net.ErrClosed)
	}
	s.shutLocked()
	return nil
}

// SetLinger with 0 makes Close, or the death of the process, reset the stream.
func (s *stream) SetLinger(seconds int) error {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	s.resets = seconds == 0
	return nil
}

func (s *stream) IsClosed() bool {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	return s.closed
}

func (s *stream) wake() { s.readable.Broadcast() }

func (s *stream) shutLocked() {
	if s.closed {
		return
	}
	if s.p.host.off { // a host without power sends nothing
		s.failLocked(errReset)
	}
	if len(s.buf) > 0 || s.resets {
		s.abortLocked()
		return
	}
	if !s.finished && s.err == nil {
		s.pushLocked(segment{fin: true})
	}
	s.endLocked()
}

// abortLocked closes the stream with a reset, which may get lost.
func (s *stream) abortLocked() {
	route := s.path
	took, lost := route.delay(&route.segments)
	if s.err == nil && !lost && !route.fault.Cut {
		time.AfterFunc(took, func() {
			s.n.mu.Lock()
			defer s.n.mu.Unlock()
			s.peer.failLocked(errReset)
		})
	}
	s.failLocked(errReset)
	s.endLocked()
}

func (s *stream) endLocked() {
	s.finished, s.closed, s.buf = true, true, nil
	delete(s.p.sockets, s)
	s.reading.stop()
	s.writing.stop()
	s.readable.Broadcast()
	s.writable.Broadcast()
	s.n.tidyLocked(s)
}

func (s *stream) CloseWrite() error {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	switch {
	case s.closed:
		return s.opError("close", net.ErrClosed)
	case s.err != nil:
		return s.opError("close", s.err)
	case !s.finished:
		s.finished = true
		s.pushLocked(segment{fin: true})
	}
	return nil
}

func (s *stream) LocalAddr() net.Addr  { return tcpAddr(s.local) }
func (s *stream) RemoteAddr() net.Addr { return tcpAddr(s.remote) }

func (s *stream) SetDeadline(t time.Time) error {
	_ = s.SetReadDeadline(t)
	return s.SetWriteDeadline(t)
}

func (s *stream) SetReadDeadline(t time.Time) error  { return s.setDeadline(&s.reading, t) }
func (s *stream) SetWriteDeadline(t time.Time) error { return s.setDeadline(&s.writing, t) }

func (s *stream) setDeadline(d *deadline, t time.Time) error {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	if s.closed {
		return s.opError("set", net.ErrClosed)
	}
	d.set(t)
	return nil
}

func (s *stream) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: s.LocalAddr(), Addr: s.RemoteAddr(), Err: err}
}

type deadline struct {
	at      time.Time
	timer   *time.Timer
	changed *sync.Cond
}

func (d *deadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }

func (d *deadline) set(t time.Time) {
	d.stop()
	d.at = t
	switch {
	case d.passed():
		// Broadcast directly, because an already expired timer can crash the race detector in a synctest bubble; see
		// step race_all in .ci/run. TLS sets a past deadline at each Close.
		d.changed.Broadcast()
	case !t.IsZero():
		d.timer = time.AfterFunc(time.Until(t), func() {
			d.changed.L.Lock()
			defer d.changed.L.Unlock()
			d.changed.Broadcast()
		})
	}
}

func (d *deadline) stop() {
	if d.timer != nil {
		d.timer.Stop()
	}
}
