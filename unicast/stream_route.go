package unicast

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/flow"
)

// A carrier delivers frames to the peer in order, and returns their acknowledgments in the same order. The usual
// carrier is a Pipeline, which documents the methods. The others carry one frame at a time.
type carrier interface {
	Window() int
	BatchSize() int
	InFlight() int
	HasRoom() bool
	Send(ctx context.Context, frame []byte) error
	Ready() <-chan struct{}
	Receive() ([]byte, error)
	Close()
}

func exchangeFrame(ctx context.Context, c carrier, frame []byte) ([]byte, error) {
	if err := c.Send(ctx, frame); err != nil {
		return nil, err
	}
	select {
	case <-c.Ready():
		return c.Receive()
	case <-ctx.Done():
		return nil, await.Cause(ctx)
	}
}

// route selects the carrier for a stream's frames. It uses a Pipeline if the peer can be dialed. Until a dial succeeds,
// an accepted stream uses its pollCarrier if the opener is fetching frames.
type route struct {
	s       *Stream
	carrier carrier // nil if none is open

	dialing  chan dialResult // nil if no dial is in progress
	stopDial context.CancelFunc
	dialed   wiring.Pipeline // an open Pipeline that is waiting to replace the pollCarrier
}

type dialResult struct {
	pipeline wiring.Pipeline
	err      error
}

// redialDelay is the delay between dials to an opener that is fetching frames. It is long because the opener may be
// permanently behind a NAT.
const redialDelay = 10 * time.Second

var errOtherInstance = errors.New("another instance of the node is listed")

// open sets r.carrier. It may be called again after an error.
func (r *route) open(ctx context.Context) error {
	s := r.s
	switch {
	case s.node == s.set.m.name:
		r.carrier = &loopbackCarrier{set: s.set}
	case s.poll == nil:
		// This side opened the stream, so the peer is known to be dialable.
		return r.use(s.dial(ctx))
	case s.poll.required:
		r.carrier = s.poll
	case r.dialed != nil:
		s.poll.end()
		r.carrier, r.dialed = r.dialed, nil
	default:
		return r.dialOrPoll(ctx)
	}
	return nil
}

func (r *route) use(result dialResult) error {
	if result.err == nil {
		r.carrier = result.pipeline
	}
	return result.err
}

// dialOrPoll sets r.carrier to whichever is available first: a new connection to the opener, or the pollCarrier.
func (r *route) dialOrPoll(ctx context.Context) error {
	poll := r.s.poll
	if r.dialing == nil {
		r.startDial(0)
	}
	select {
	case result := <-r.dialing:
		r.dialing = nil
		if result.err == nil {
			poll.end()
		}
		return r.use(result)
	case <-poll.wanted():
		// The dial continues, and upgrade switches to its connection later.
		r.carrier = poll
		return nil
	case <-ctx.Done():
		return await.Cause(ctx)
	}
}

func (r *route) startDial(delay time.Duration) {
	if r.stopDial != nil {
		r.stopDial()
	}
	ctx, cancel := context.WithCancel(r.s.set.m.ctx)
	result := make(chan dialResult, 1)
	r.dialing, r.stopDial = result, cancel
	go func() {
		await.Sleep(ctx, delay)
		result <- r.s.dial(ctx)
	}()
}

// dialEnded handles the result of a dial that ran while the pollCarrier was in use.
func (r *route) dialEnded(result dialResult) {
	r.dialing, r.dialed = nil, result.pipeline
	if result.err != nil {
		r.startDial(redialDelay)
	}
}

// upgrade replaces the pollCarrier with a dialed Pipeline, and reports whether it did. It does not switch while the
// opener has fetched a frame but not acknowledged it.
func (r *route) upgrade() bool {
	if r.dialed == nil || !r.s.poll.endIfUnfetched() {
		return false
	}
	r.carrier.Close()
	r.carrier, r.dialed = r.dialed, nil
	return true
}

// deliver sends the last frame of a stream. The opener may have stopped fetching, so if a dial succeeds during the
// wait, the frame is sent over that connection instead.
func (r *route) deliver(ctx context.Context, frame []byte) error {
	if err := r.carrier.Send(ctx, frame); err != nil {
		return err
	}
	for r.dialed == nil {
		select {
		case <-r.carrier.Ready():
			_, err := r.carrier.Receive()
			return err
		case result := <-r.dialing:
			r.dialEnded(result)
		case <-ctx.Done():
			return await.Cause(ctx)
		}
	}
	_, err := exchangeFrame(ctx, r.dialed, frame)
	return err
}

func (r *route) dropCarrier() {
	if r.carrier != nil {
		r.carrier.Close()
		r.carrier = nil
	}
}

func (r *route) close() {
	r.dropCarrier()
	if r.stopDial != nil {
		r.stopDial()
	}
	if r.dialing != nil {
		// The dial may have succeeded just before it was cancelled.
		r.dialed = (<-r.dialing).pipeline
	}
	if r.dialed != nil {
		r.dialed.Close()
	}
}

func (s *Stream) dial(ctx context.Context) dialResult {
	p, err := s.set.m.openPipeline(ctx, s.node, protocol.TopicStream)
	if err != nil {
		return dialResult{err: err}
	}
	if p.Instance() != s.instance {
		p.Close()
		return dialResult{err: errOtherInstance}
	}
	return dialResult{pipeline: p}
}

type oneAtATime struct {
	answered chan struct{} // nil if no frame is in flight
}

func (*oneAtATime) Window() int              { return 0 }
func (*oneAtATime) BatchSize() int           { return flow.MaxFrame }
func (c *oneAtATime) HasRoom() bool          { return c.answered == nil }
func (c *oneAtATime) Ready() <-chan struct{} { return c.answered }

func (c *oneAtATime) InFlight() int {
	if c.answered == nil {
		return 0
	}
	return 1
}

type loopbackCarrier struct {
	oneAtATime
	set     *streams
	reply   []byte
	failure *Error
}

func (c *loopbackCarrier) Send(_ context.Context, frame []byte) error {
	c.reply, c.failure = c.set.receiveLoopback(frame, codec.Headers{})
	c.answered = make(chan struct{})
	close(c.answered)
	return nil
}

func (c *loopbackCarrier) Receive() ([]byte, error) {
	c.answered = nil
	if c.failure != nil {
		return nil, c.failure
	}
	return c.reply, nil
}

func (c *loopbackCarrier) Close() {}

func (x *streams) receiveLoopback(frame []byte, headers codec.Headers) ([]byte, *Error) {
	name := x.m.name
	env := wirefmt.Envelope{Kind: codec.KindRequest, From: name, To: name, Topic: protocol.TopicStream, Body: copied(frame), Headers: headers}
	status, text, reply := x.receive(&env, nil)
	return outcome(&env, &wirefmt.Reply{Status: status, Text: text, Body: reply})
}
