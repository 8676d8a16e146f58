package agentconn

import (
	"context"
	"maps"
	"os"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// This file sends quiet messages: pushes and publishes that get a response only if they fail.

// MaxUnconfirmed is the most bytes of quiet messages, each plus frame.Overhead, that a caller may leave unconfirmed. The
// agent limits them separately from calls.
const MaxUnconfirmed = 2 << 20

// Post queues a quiet message without blocking, and returns its number in the session. The caller must pass the
// number to Confirm. Calls of Post must not be concurrent.
func (s *SharedSession) Post(d *api.Delivery, timeout time.Duration) (number uint64) {
	f := frame.Message(frame.Ref{}, *d, timeout)
	s.conn.send(&f)
	s.posted++
	return s.posted
}

// Confirm waits until the agent has queued or rejected the quiet messages from first to last. It returns the faults of
// the rejected ones by number. If it also returns an error, that applies to all others.
func (s *SharedSession) Confirm(ctx context.Context, first, last uint64) (faults map[uint64]error, err error) {
	var response frame.FromAgent
	err = s.call(ctx, &frame.FromClient{Type: frame.TypeFlush}, &response)
	if err == nil && response.Type == frame.TypeFault {
		err = api.NewFault(response.Error.Code, api.Unknown, "the agent has not confirmed it ("+api.Unknown+"): "+response.Error.Message, nil)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	faults = make(map[uint64]error)
	maps.DeleteFunc(s.quietFaults, func(number uint64, f *api.Fault) bool {
		if first <= number && number <= last {
			faults[number] = f
		}
		return faults[number] != nil
	})
	return faults, err
}

// UnlessFrozen returns a copy of ctx that is canceled if the agent stops responding, which it checks at the given
// interval. A long wait for Confirm does not prove that, because slow receivers hold quiet messages back. The caller must
// call stop.
func (s *SharedSession) UnlessFrozen(ctx context.Context, interval time.Duration) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() { // exits when ctx is done
		for await.Sleep(ctx, interval) {
			if !s.answersHello(ctx) {
				cancel(os.ErrDeadlineExceeded)
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

// answersHello bypasses the window, because the agent does not count a hello as a call.
func (s *SharedSession) answersHello(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	request := &frame.FromClient{Type: frame.TypeHello}
	return s.await(ctx, s.send(request), new(ticket), request, new(frame.FromAgent)) == nil
}
