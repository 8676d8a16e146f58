package lines

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// progress times the calls that begin behind others.
//
// Such a line may wait in a queue that the command has made itself, so its timeout counts from the latest answer
// of a handler. The agent cannot know that moment. It gets a timeout that covers all lines ahead, and the sender
// gives the line up when the answers stop.
type progress struct {
	since   time.Time        // of the latest answer, or of the stall
	stalled bool             // a line has used up its time after that answer
	due     <-chan time.Time // nil while no such call is under way
}

// timeoutOf returns the timeout that the agent gets for f, the latest flight.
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

// record notes how a call has ended.
func (p *progress) record(err error) {
	f, _ := errors.AsType[*api.Fault](err)
	switch {
	case err == nil, f != nil && f.Outcome == api.HandlerFailed:
		p.since, p.stalled = time.Now(), false
	case f != nil && f.Code == api.CodeTimeout && !p.stalled:
		p.since, p.stalled = time.Now(), true
	}
}

// cancelOverdue gives up the calls whose time has ended, and sets progress.due for the next one.
//
// The oldest call goes first and alone: it probably holds the handler that the others wait for.
func (s *sender) cancelOverdue() {
	p := &s.progress
	p.due = nil
	for i, f := range s.flights {
		if f.done || f.quiet != 0 || f.timing == timedOut {
			continue
		}
		if left := s.Timeout - min(time.Since(f.began), time.Since(p.since)); left > 0 {
			p.due = time.After(left)
			return
		}
		if f.timing == timedBySender {
			f.timing = timedOut
			s.cancelCall(i)
		}
		if !p.stalled {
			p.since, p.stalled = time.Now(), true
		}
	}
}

// asTimeout returns the fault of a call that was given up. err is its result, which has the true outcome.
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
