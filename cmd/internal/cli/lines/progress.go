package lines

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// progress tracks the timeouts of calls that start while others are in flight.
//
// Such a call may be queued behind this command's earlier calls, so its timeout restarts whenever a handler responds.
// The sender enforces that timeout by cancelling the call. The agent gets a longer timeout, which covers all calls
// ahead in the queue.
type progress struct {
	since   time.Time        // time of the latest response, or of the start of the stall
	stalled bool             // a line has timed out since the latest response
	due     <-chan time.Time // next deadline; nil if no such call is in flight
}

func (s *sender) timeoutOf(f *flight) time.Duration {
	turns := time.Duration(s.calls)
	if turns == 1 || s.Timeout > math.MaxInt64/2/turns {
		return s.Timeout
	}
	f.timing = timedBySender
	if s.progress.due == nil {
		s.progress.due = time.After(s.Timeout)
	}
	return turns * s.Timeout
}

func (p *progress) record(err error) {
	f, _ := errors.AsType[*api.Fault](err)
	switch {
	case err == nil, f != nil && f.Outcome == api.HandlerFailed:
		p.since, p.stalled = time.Now(), false
	case f != nil && f.Code == api.CodeTimeout && !p.stalled:
		p.since, p.stalled = time.Now(), true
	}
}

// cancelOverdue cancels the calls that have timed out, and sets progress.due for the next deadline.
//
// At first it cancels only the oldest call, which probably occupies the handler that the others are waiting for.
func (s *sender) cancelOverdue() {
	p := &s.progress
	p.due = nil
	for _, f := range s.flights {
		if f.done || f.quiet != 0 || f.timing == timedOut {
			continue
		}
		if left := s.Timeout - min(time.Since(f.began), time.Since(p.since)); left > 0 {
			p.due = time.After(left)
			return
		}
		if f.timing == timedBySender {
			f.timing = timedOut
			f.cancel()
		}
		if !p.stalled {
			p.since, p.stalled = time.Now(), true
		}
	}
}

// asTimeout converts the error from a call that cancelOverdue cancelled into a timeout error with the same outcome.
func (s *sender) asTimeout(err error) error {
	f, ok := errors.AsType[*api.Fault](err)
	if !ok || f.Code != api.CodeCanceled {
		return err
	}
	what := s.Message.Kind
	if s.Message.Node != "" {
		what += " to " + s.Message.Node
	}
	reason := fmt.Sprintf("%s failed (%s): no line has finished for %v", what, f.Outcome, s.Timeout)
	return api.Explain(api.CodeTimeout, f.Outcome, reason, api.Advise("increase %s, or check the receiver with %s", api.OptionTimeout, api.Command("doctor")), nil)
}
