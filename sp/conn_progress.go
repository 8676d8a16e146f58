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

func (p *pipe) progress() underlay.Progress {
	progress, _ := p.progressAndEnd()
	return progress
}

func (p *pipe) progressAndEnd() (_ underlay.Progress, end uint64) {
	written, end := p.out.Offsets()
	progress, known := tcp.Progress(stream.Underlying(p.conn))
	if !known {
		progress = underlay.Progress{Acknowledged: written, RoundTrip: p.peer.handshakeRTT, MinRoundTrip: p.peer.handshakeRTT, Spliced: progress.Spliced}
	}
	progress.Pending += int(end - written)
	return progress, end
}

// ErrInTransit is wrapped in the error for a large request that timed out before it was fully transferred,
// because the link is slow or down. The remainder may still arrive, and the request may still be handled.
var ErrInTransit = errors.New("still in transit")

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

// maxRoundTrip limits the round-trip time that extends a handshake's timeout, because a peer can fake any value.
const maxRoundTrip = 5 * time.Second

// roundTripOf returns the round-trip time of a new connection. took is the duration of its dial, or 0.
func roundTripOf(conn net.Conn, took time.Duration) time.Duration {
	switch progress, known := tcp.Progress(conn); {
	case known && progress.RoundTrip > 0:
		took = progress.RoundTrip
	case progress.RoundTrip > 0:
		// The connection is relayed, and only the far leg is measured. took may include a failed direct attempt.
		took = min(took, 2*progress.RoundTrip)
	}
	return min(took, maxRoundTrip)
}

// samplePeriod is how often a RequestConn checks for progress while requests from DoPatiently are outstanding.
const samplePeriod = 500 * time.Millisecond

// sampler extends the deadlines of requests from DoPatiently. RequestConn.mu guards it.
type sampler struct {
	timer   *time.Timer
	running bool
	last    sample
}

type sample struct {
	acknowledged uint64
	replies      uint64 // number of replies that were completely read
	read         time.Time
}

// startSamplingLocked starts the sampler unless it is already running. The caller holds mu.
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

// extendDeadlines restarts the timeout of each request from DoPatiently that has been delayed by an ongoing
// transfer since the last sample.
func (r *RequestConn) extendDeadlines() {
	progress, end := r.c.pipe.progressAndEnd()
	now := sample{progress.Acknowledged, r.c.stats.traffic.MessagesIn.Load(), r.LastRead()}
	r.mu.Lock()
	defer r.mu.Unlock()
	before := r.sampler.last
	r.sampler.last, r.sampler.running = now, false

	// Data that does not complete a reply is part of a large reply, which may be delaying any request. Complete
	// replies do not count, or a busy connection would keep an unanswered request waiting forever.
	receiving := now.read.After(before.read) && now.replies == before.replies
	sending := now.acknowledged > before.acknowledged
	for _, c := range r.calls {
		if c == nil || c.progressTimeout == 0 {
			continue
		}
		// Also extend requests that are still waiting for queue space (offset 0). Otherwise, a request that is queued
		// just before its deadline would have no time left.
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

// Progress reports how much of the request data has been transferred to the peer.
func (a requestAPI) Progress() underlay.Progress { return a.r.c.pipe.progress() }
