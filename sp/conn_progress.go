package sp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/sp/internal/stream"
)

// Progress reports how much of a connection's outgoing data has been transferred.
//
// Its Acknowledged field counts the bytes that the peer's kernel has acknowledged or, if that information is
// unavailable, the bytes that the local kernel has accepted. Its Pending field counts the bytes that are
// queued but not yet acknowledged.
//
// Deprecated:
// Internal to Parley. Use the Stats method of a socket or connection.
type Progress = underlay.Progress

// Progress reports how much of the request data has been transferred to the peer.
//
// Deprecated:
// Internal to Parley. Use [RequestConn.Stats].
func (r *RequestConn) Progress() Progress { return r.c.pipe.progress() }

// Progress reports how much of the message data has been transferred to the peer.
//
// Deprecated:
// Internal to Parley. Use [PushConn.Stats].
func (p *PushConn) Progress() Progress { return p.c.pipe.progress() }

// ProgressOf reports how much of the data written to a TCP connection has been transferred. It returns the
// zero value if that information is unavailable.
//
// Deprecated:
// Internal to Parley. Use the Stats method of a socket or connection.
func ProgressOf(conn net.Conn) Progress {
	progress, _ := tcp.Progress(conn)
	return progress
}

func (p *pipe) progress() Progress {
	progress, _ := p.progressAndEnd()
	return progress
}

// progressAndEnd also returns the offset at which the pending bytes end.
func (p *pipe) progressAndEnd() (_ Progress, end uint64) {
	written, end := p.out.Offsets()
	progress, known := tcp.Progress(stream.Underlying(p.conn))
	if !known {
		progress = Progress{Acknowledged: written, RoundTrip: p.peer.handshakeRTT, MinRoundTrip: p.peer.handshakeRTT, Spliced: progress.Spliced}
	}
	progress.Pending += int(end - written)
	return progress, end
}

// ErrInTransit is wrapped in the error for a large request that timed out before it was fully transferred,
// because the link is slow or down. The remainder may still arrive, and the request may still be handled.
var ErrInTransit = errors.New("still in transit")

// withTransit adds ErrInTransit to the error of a request of size bytes that was given up, if that applies.
func (r *RequestConn) withTransit(err error, c *pendingCall, size int) error {
	if size <= stream.InPlace || !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	progress, end := r.c.pipe.progressAndEnd()
	if missing := min(progress.Pending-int(end-c.endOffset.Load()), size); missing > 0 {
		return fmt.Errorf("%w with %d %% of the request %w", err, max(100*missing/size, 1), ErrInTransit)
	}
	return err
}

// maxRoundTrip bounds the round trip that lengthens a handshake, since a peer can feign any.
const maxRoundTrip = 5 * time.Second

// roundTripOf returns the round trip of a new connection. took is how long its dial took, or 0.
func roundTripOf(conn net.Conn, took time.Duration) time.Duration {
	switch progress, known := tcp.Progress(conn); {
	case known && progress.RoundTrip > 0:
		took = progress.RoundTrip
	case progress.RoundTrip > 0:
		// Only the leg beyond a third node is known, and the dial has waited for the direct way first.
		took = min(took, 2*progress.RoundTrip)
	}
	return min(took, maxRoundTrip)
}

// samplePeriod is how often a RequestConn looks for progress while requests with Exchange.Patience are outstanding.
const samplePeriod = 500 * time.Millisecond

// sampler moves the deadlines of patient requests. RequestConn.mu guards it.
type sampler struct {
	timer   *time.Timer // nil: not yet made
	running bool
	last    sample
}

// sample is the state of a connection at one time.
type sample struct {
	acknowledged uint64
	replies      uint64 // that were read completely
	read         time.Time
}

// startSamplingLocked starts the sampler, unless it runs. The caller holds mu.
func (r *RequestConn) startSamplingLocked() {
	s := &r.sampler
	switch {
	case s.running:
	case s.timer == nil:
		s.timer = time.AfterFunc(samplePeriod, r.extendDeadlines)
	default:
		s.timer.Reset(samplePeriod)
	}
	s.running = true
}

// extendDeadlines starts the time of each patient request anew if the link has kept it waiting since the last sample.
func (r *RequestConn) extendDeadlines() {
	progress, end := r.c.pipe.progressAndEnd()
	now := sample{progress.Acknowledged, r.c.stats.traffic.MessagesIn.Load(), r.LastRead()}
	r.mu.Lock()
	defer r.mu.Unlock()
	before := r.sampler.last
	r.sampler.last, r.sampler.running = now, false

	// Bytes without a whole reply are part of a large one, and any request may be behind it. Whole
	// replies prove nothing: on a busy connection they would keep a forgotten request waiting for ever.
	receiving := now.read.After(before.read) && now.replies == before.replies
	sending := now.acknowledged > before.acknowledged
	for _, c := range r.calls {
		if c == nil || c.progressTimeout == 0 {
			continue
		}
		// A request that waits for room has no offset. That wait keeps its first deadline, but it may end just before.
		offset := c.endOffset.Load()
		hasLeft := offset != 0 && end-min(offset, end) >= uint64(progress.Pending)
		if c.sampled && (receiving || sending && !hasLeft) {
			c.due = max(c.due, int64(time.Since(r.began)+c.progressTimeout))
		}
		c.sampled = true
		if !r.ended.Load() {
			r.startSamplingLocked()
		}
	}
}
