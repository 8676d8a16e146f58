package unicast

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
)

// A node that shuts down has withdrawn its endpoints, so the peer of a stream that it opens cannot
// dial it. The opener fetches the peer's frames instead, one for each round trip. See codec.Version.

// fetchFrames runs at the opener, until the Stream has ended and its last frame is acknowledged.
// It gives up on that acknowledgement when the back-off has reached its limit.
func (s *Stream) fetchFrames() {
	var ack []byte
	for n, pause := uint64(1), streamBackoff; s.ctx.Err() == nil || ack != nil && pause.Pause() < pause.Max; {
		fetch := s.encode(nil, codec.StreamFrame{Fetch: true, Offset: n, Data: ack})
		reply, failure := s.request(s.set.m.ctx, fetch, codec.Headers{}, streamTry)
		if s.fatalError(failure) != nil {
			return // the next liveness check finds the cause
		}
		if failure == nil { // else the same fetch is repeated
			n, ack, pause = n+1, nil, streamBackoff
		}
		if f, err := codec.ParseStreamFrame(reply); err == nil && s.failure() == nil {
			ack, _ = new(s.receive(&f, true)).Append(nil)
		} else {
			pause.Sleep(s.set.m.ctx)
		}
	}
}

// pickup is where the peer's frames wait for a fetch.
type pickup struct {
	parcels chan parcel
	fetched atomic.Pointer[parcel] // the last one, until the next fetch
}

// parcel is one attempt to send a frame.
type parcel struct {
	frame []byte
	ack   chan []byte // buffered
	fetch uint64      // the number of the fetch that took it
}

// offer waits until frame is fetched, and returns its acknowledgement.
func (p *pickup) offer(ctx context.Context, frame []byte) ([]byte, *Error) {
	one := parcel{frame: copied(frame), ack: make(chan []byte, 1)}
	for parcels := p.parcels; ; parcels = nil {
		select {
		case parcels <- one:
		case ack := <-one.ack:
			return ack, nil
		case <-ctx.Done():
			return nil, &Error{Outcome: Unknown, Err: await.Cause(ctx)}
		}
	}
}

// serveFetch passes on the acknowledgement in f, and answers with the next frame. s may be nil.
func (s *Stream) serveFetch(f *codec.StreamFrame, in *sp.Inbound) (codec.Status, string, []byte) {
	if s == nil || s.pickup == nil || in == nil {
		return codec.StatusNoHandler, "", nil
	}
	if last := s.pickup.fetched.Swap(nil); last != nil && last.fetch+1 == f.Offset && f.Data != nil {
		last.ack <- copied(f.Data)
	}
	in.Detach()
	select {
	case next := <-s.pickup.parcels:
		next.fetch = f.Offset
		s.pickup.fetched.Store(&next)
		return codec.StatusOK, "", next.frame
	case <-time.After(s.set.frameTimeout() / 5):
	case <-s.removed:
	case <-s.set.m.ctx.Done():
	}
	return codec.StatusOK, "", nil
}
