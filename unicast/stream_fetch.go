package unicast

import (
	"context"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// Each side of a stream sends its frames over a connection that it has dialed. Some openers cannot be dialed:
// a node behind a NAT, or one that shuts down and has withdrawn its endpoints. They fetch the peer's frames instead,
// one for each round trip. See codec.Version.
//
// An opener cannot tell whether it is behind a NAT, so it always begins to fetch. The peer ends that as soon as it
// has a connection of its own. That also spares the peer's first frames the wait for its dial.

// fetchWait is how long a fetch waits at the peer for a frame.
const fetchWait = time.Second

// fetchFrames runs at the opener, until the peer ends the fetching, or the Stream has ended and its last frame
// is acknowledged. required says that the open frame has announced the fetches; only then does level 2 serve them.
func (s *Stream) fetchFrames(required bool) {
	m := s.set.m
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	var pipeline *Pipeline
	defer func() {
		if pipeline != nil {
			pipeline.Close()
		}
	}()

	number := uint64(1)
	var ack []byte // to the frame that the last fetch has brought
	backoff := streamBackoff
	for s.ctx.Err() == nil || ack != nil && backoff.Delay() < backoff.Max {
		if pipeline == nil {
			pipeline = s.dial(ctx).pipeline
		}
		if pipeline == nil {
			// The dial has failed. The stream's own timeout ends the retries.
			backoff.Sleep(ctx)
			continue
		}
		if !required && pipeline.Protocol() < protocol.LevelLinks {
			return
		}
		fetch := s.encode(nil, codec.StreamFrame{Fetch: true, Offset: number, Data: ack})
		reply, err := exchangeFrame(ctx, pipeline, fetch)
		if s.fatalError(err) != nil {
			return // the peer has ended the fetching, or the next liveness check finds the cause
		}
		if err != nil { // the same fetch is repeated, so that the peer repeats its frame
			pipeline.Close()
			pipeline = nil
			backoff.Sleep(ctx)
			continue
		}
		number++
		ack = nil
		backoff.Reset()
		if f, err := codec.ParseStreamFrame(reply); err == nil {
			ack, _ = new(s.receive(&f, true)).Append(nil) // this node's own state is valid
		} else {
			// The peer had no frame within its wait.
			backoff.Sleep(ctx)
		}
	}
}

// pollCarrier is the carrier whose frames the opener fetches. Each accepted stream has one.
type pollCarrier struct {
	oneAtATime      // the pump writes it, under mu
	required   bool // the opener has said that it cannot be dialed

	mu      sync.Mutex
	fetches uint64        // the number of the latest fetch
	first   chan struct{} // closed at the first fetch
	ended   bool          // the peer has a connection of its own
	changed await.Notifier

	frame     []byte // that is offered or fetched, and not acknowledged
	fetchedBy uint64 // the fetch that has taken it, or 0
	ack       []byte
}

func newPollCarrier(required bool) *pollCarrier {
	return &pollCarrier{required: required, first: make(chan struct{})}
}

// wanted returns a channel that is closed while the opener fetches. p may be nil.
func (p *pollCarrier) wanted() <-chan struct{} {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ended {
		return nil
	}
	return p.first
}

// inUse reports whether the opener fetches, and so may be alive although it refuses connections. p may be nil.
func (p *pollCarrier) inUse() bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.required || p.fetches > 0 && !p.ended
}

// end ends the fetching.
func (p *pollCarrier) end() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ended = true
	p.changed.Notify()
}

// endIfUnfetched is end, unless the opener has fetched the frame in flight.
func (p *pollCarrier) endIfUnfetched() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.answered != nil && p.fetchedBy != 0 {
		return false
	}
	p.ended = true
	p.changed.Notify()
	return true
}

func (p *pollCarrier) Send(_ context.Context, frame []byte) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.frame, p.fetchedBy = copied(frame), 0 // the reply to a fetch may outlive the pump's buffer
	p.answered = make(chan struct{})
	p.changed.Notify()
	return nil
}

func (p *pollCarrier) Receive() ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.answered = nil
	return p.ack, nil
}

func (p *pollCarrier) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.frame, p.answered = nil, nil
}

// noteFetch passes on the acknowledgement in a fetch. connected says that this node has a connection to the opener.
func (p *pollCarrier) noteFetch(f *codec.StreamFrame, connected bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case f.Offset <= p.fetches:
		return // repeated after its connection broke
	case p.fetches > 0:
		// From here on only the pump ends the fetching.
	case connected && !p.required:
		// This node can send by itself, so the first fetch is the last.
		p.ended = true
		return
	default:
		// The first fetch tells the pump that this carrier works.
		close(p.first)
	}
	p.fetches = f.Offset
	if p.frame != nil && p.fetchedBy != 0 && p.fetchedBy+1 == f.Offset && f.Data != nil {
		// The fetch after the one that took a frame brings its acknowledgement.
		p.frame, p.ack = nil, copied(f.Data)
		close(p.answered)
	}
}

// take returns the frame for a fetch. Without one it returns a channel that is closed when there may be one,
// or nil if the fetching has ended.
func (p *pollCarrier) take(fetch uint64) (frame []byte, changed <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.ended:
		return nil, nil
	case p.frame == nil || fetch != p.fetches:
		// Nothing is to be sent, or a later fetch has replaced this one.
		return nil, p.changed.Next()
	}
	p.fetchedBy = fetch
	return p.frame, nil
}

// serveFetch answers a fetch with the next frame. s may be nil.
func (s *Stream) serveFetch(f *codec.StreamFrame, in *sp.Inbound) (codec.Status, string, []byte) {
	if s == nil || s.poll == nil || in == nil {
		// The stream is unknown or over, or has nothing to fetch. This status ends the fetching.
		return codec.StatusNoHandler, "", nil
	}
	m := s.set.m
	l := m.pool.Enter(peer.Calls, s.node)
	connected := l != nil && l.Endpoint.Instance == s.instance
	if l != nil {
		l.Release()
	}
	s.poll.noteFetch(f, connected)

	var timeout <-chan time.Time
	for {
		frame, changed := s.poll.take(f.Offset)
		switch {
		case frame != nil:
			return codec.StatusOK, "", frame
		case changed == nil:
			// This node has a connection of its own by now.
			return codec.StatusNoHandler, "", nil
		case timeout == nil:
			// The fetch must wait, and the opener's frames may be behind it on the connection.
			in.Detach()
			timeout = time.After(min(fetchWait, m.cfg.StreamTimeout/20))
		}
		select {
		case <-changed:
			continue
		case <-timeout:
			// The reply is empty, and the opener fetches again.
		case <-s.removed:
		case <-m.ctx.Done():
		}
		return codec.StatusOK, "", nil
	}
}
