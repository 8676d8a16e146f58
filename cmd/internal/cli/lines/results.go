package lines

import (
	"cmp"
	"time"

	"github.com/parley-mesh/parley/internal/control/agentconn"
)

func (s *sender) pipelineResults() <-chan agentconn.Result {
	if s.pipeline == nil {
		return nil
	}
	return s.pipeline.Results()
}

func (s *sender) takeResults() {
	for range agentconn.MaxCalls {
		select {
		case r, open := <-s.pipelineResults():
			s.takeFromPipeline(r, open)
		case r := <-s.directResults:
			s.take(r)
		default:
			return
		}
	}
}

func (s *sender) takeFromPipeline(r agentconn.Result, open bool) {
	switch {
	case !open:
		s.dropPipeline(s.pipeline.Lost())
	case r.Number != 0:
		s.takeQuietFault(r)
	default:
		s.take(r)
	}
}

func (s *sender) take(r agentconn.Result) {
	i := r.Ref - s.firstRef
	if i >= uint64(len(s.flights)) || s.flights[i].done {
		return
	}
	f := s.flights[i]
	if f.timing == timedOut {
		r.Err = s.asTimeout(r.Err)
	}
	f.done, f.took, f.result, f.err = true, time.Since(f.began), r.Result, r.Err
	s.calls--
	s.hold(f, len(r.Reply))
	s.pace.finished(f.took)
	s.progress.record(r.Err)
	if r.Err != nil {
		s.failed()
	}
}

func (s *sender) takeQuietFault(r agentconn.Result) {
	for _, f := range s.flights {
		if f.done || f.quiet == 0 || r.Number-f.quiet >= uint64(len(f.sizes)) {
			continue
		}
		if f.faults == nil {
			f.faults = make(map[uint64]error)
		}
		f.faults[r.Number] = r.Err
		s.failed()
		return
	}
}

func (s *sender) failed() {
	if !s.KeepGoing {
		s.stop(ErrFailed)
	}
}

func (s *sender) dropPipeline(err error) {
	if s.pipeline == nil {
		return
	}
	s.pipeline.Close()
	s.pipeline = nil
	for i := range s.flights {
		s.take(agentconn.Result{Ref: s.firstRef + uint64(i), Err: err})
	}
}

func (s *sender) report() {
	for len(s.flights) > 0 && s.flights[0].done {
		f := s.flights[0]
		s.flights[0] = nil
		s.flights = s.flights[1:]
		s.firstRef++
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
