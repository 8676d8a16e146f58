package lines

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
)

// An outcome is the result of a flight.
type outcome struct {
	flight *flight
	result api.Result
	err    error            // applies to all lines that are not in faults
	faults map[uint64]error // errors of quiet lines, by their numbers in the session
}

func (s *sender) takeResults() {
	for range len(s.outcomes) {
		s.take(<-s.outcomes)
	}
}

func (s *sender) take(o outcome) {
	f := o.flight
	if f.timing == timedOut {
		o.err = s.asTimeout(o.err)
	}
	f.done, f.took, f.outcome = true, time.Since(f.began), o
	s.calls--
	s.hold(f, len(o.result.Reply))
	s.pace.finished(f.took)
	s.progress.record(o.err)
	isFrozen := agentconn.IsUnreachable(o.err) && errors.Is(o.err, context.DeadlineExceeded)
	switch {
	case !s.KeepGoing && (o.err != nil || len(o.faults) > 0):
		s.stop(ErrFailed)
	case isFrozen:
		s.stop(o.err)
	}
}

func (s *sender) report() {
	for len(s.flights) > 0 && s.flights[0].done {
		f := s.flights[0]
		s.flights[0] = nil
		s.flights = s.flights[1:]
		s.held -= f.held
		for i, size := range f.sizes {
			err := cmp.Or(f.faults[f.quiet+uint64(i)], f.err)
			s.summary.add(size, err)
			if err != nil || f.quiet == 0 {
				s.stop(s.Report(Result{Line: s.summary.Last(), Size: size, Took: f.took, Result: f.result, Err: err}))
			}
		}
	}
}
