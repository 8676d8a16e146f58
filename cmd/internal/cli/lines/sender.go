package lines

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

const (
	// maxHeld bounds the bytes of the lines and replies that are not reported yet. A small window leaves
	// few lines UNKNOWN when the agent dies.
	maxHeld = 2 << 20

	// interruptGrace is the time after an interrupt until calls are canceled, and again until they are abandoned.
	interruptGrace = time.Second
)

// sender is one run of Send. One goroutine owns it.
type sender struct {
	Config
	summary  Summary
	pace     pace
	progress progress

	input   <-chan batch // nil after its last batch
	waiting []line       // read, and not begun
	readErr error        // follows waiting
	begun   int64        // lines

	flights  []*flight // not reported yet, in order
	firstRef uint64    // of flights[0]; the others follow
	calls    int       // flights without a result
	held     int       // bytes of flights

	pipeline *agentconn.Pipeline // nil: none is open

	// The calls of Deliver run in goroutines, which cancelDirect ends.
	direct        sync.WaitGroup
	directCtx     context.Context
	cancelDirect  context.CancelFunc
	directResults chan agentconn.Result // has room for all flights
}

// flight is a call of one line, or quiet lines with the flush behind them.
type flight struct {
	sizes  []int64 // of its lines
	held   int
	began  time.Time
	timing timing
	cancel context.CancelFunc // of a call of Deliver

	done   bool
	took   time.Duration
	result api.Result
	err    error // of all lines without one in faults

	quiet  uint64           // the number of the first quiet message; 0 for a call
	faults map[uint64]error // of quiet messages, by number
}

// timing says who ends a flight that takes too long.
type timing int

const (
	timedByAgent  timing = iota
	timedBySender        // see progress
	timedOut
)

func newSender(ctx context.Context, cfg Config, input <-chan batch) *sender {
	s := &sender{Config: cfg, pace: newPace(cfg), input: input, directResults: make(chan agentconn.Result, agentconn.MaxCalls)}
	s.summary.skipped = cfg.Skip
	s.directCtx, s.cancelDirect = context.WithCancel(context.WithoutCancel(ctx))
	return s
}

func (s *sender) close() {
	s.cancelDirect()
	s.direct.Wait()
	if s.pipeline != nil {
		s.pipeline.Close()
	}
}

func (s *sender) run(ctx context.Context) {
	interrupt := ctx.Done()
	var cancel, abandon <-chan time.Time
	for {
		s.takeResults()
		s.report()
		s.begin(ctx)
		if len(s.flights) > 0 && s.flights[0].done {
			continue
		}
		s.stop(s.Idle(len(s.flights) == 0))
		exhausted := s.input == nil && len(s.waiting) == 0
		if exhausted && s.readErr == io.EOF && s.summary.Stop == ErrFailed {
			s.summary.Stop = nil // no line is left out
		}
		if len(s.flights) == 0 && (s.summary.Stop != nil || exhausted) {
			return
		}

		var input <-chan batch
		if len(s.waiting) == 0 {
			input = s.input
		}
		select {
		case b := <-input:
			s.waiting, s.readErr = b.lines, b.err
			if b.err != nil {
				s.input = nil
			}
		case r := <-s.directResults:
			s.take(r)
		case r, open := <-s.pipelineResults():
			s.takeFromPipeline(r, open)
		case <-s.progress.due:
			s.takeResults() // they may have waited for a slow reader of the reports
			s.cancelOverdue()
		case <-interrupt:
			s.stop(context.Cause(ctx))
			interrupt, cancel, abandon = nil, time.After(interruptGrace), time.After(2*interruptGrace)
		case <-cancel:
			s.cancelCalls()
		case <-abandon:
			s.dropPipeline(api.NewFault(api.CodeCanceled, api.Unknown, "interrupted ("+api.Unknown+")", nil))
		}
	}
}

// stop lets no further line begin, if there is a reason.
func (s *sender) stop(reason error) { s.summary.Stop = cmp.Or(s.summary.Stop, reason) }

// begin sends the waiting lines that the window has room for.
func (s *sender) begin(ctx context.Context) {
	for len(s.waiting) > 0 && s.summary.Stop == nil && s.hasCapacity() {
		switch {
		case ctx.Err() != nil:
			s.stop(context.Cause(ctx))
		case s.waiting[0].size > api.MaxMessage:
			ref, l := s.addCall()
			s.take(agentconn.Result{Ref: ref, Err: api.TooLarge("the line", fmt.Sprintf("%d bytes", l.size))})
		case s.begun == 0 || s.Open == nil:
			s.beginDirect()
		case s.pipeline == nil:
			s.open(ctx)
		case s.Brief && s.Parallel == 0 && mayBeQuiet(s.Message):
			s.beginQuiet()
		default:
			ref, l := s.addCall()
			s.pipeline.Call(ref, s.message(l), s.timeoutOf(s.latest()))
		}
	}
	if s.pipeline != nil {
		s.pipeline.Transmit()
	}
	if len(s.waiting) == 0 && s.readErr != nil && s.readErr != io.EOF {
		s.stop(api.NewFault(api.CodeUsage, "", "cannot read the input: "+s.readErr.Error(), s.readErr))
	}
}

// hasCapacity reports whether the next line may begin.
func (s *sender) hasCapacity() bool {
	switch {
	case len(s.flights) == 0:
		return true
	case s.summary.Lines == 0, len(s.flights) == agentconn.MaxCalls:
		return false
	case s.pipeline == nil && isOrdered(s.Message): // calls of Deliver would overtake each other
		return false
	case s.pipeline != nil && s.calls >= s.pipeline.Limits().Calls:
		return false
	}
	return s.calls < s.pace.window && s.fits(s.waiting[0])
}

func (s *sender) fits(l line) bool {
	window := maxHeld
	if s.pipeline != nil {
		window = min(window, s.pipeline.Limits().Window)
	}
	return s.held+len(l.body)+frame.Overhead <= window
}

func (s *sender) open(ctx context.Context) {
	p, err := s.Open(ctx, s.Timeout)
	switch {
	case errors.Is(err, agentconn.ErrNoSessions):
		s.Open = nil
	case err != nil:
		s.stop(cmp.Or(context.Cause(ctx), err))
	default:
		s.pipeline = p
	}
}

// addFlight appends a flight without lines.
func (s *sender) addFlight() (ref uint64, f *flight) {
	f = &flight{began: time.Now()}
	s.flights = append(s.flights, f)
	s.calls++
	return s.firstRef + uint64(len(s.flights)-1), f
}

// addLine moves the next waiting line into f.
func (s *sender) addLine(f *flight) line {
	l := s.waiting[0]
	s.waiting = s.waiting[1:]
	s.begun++
	f.sizes = append(f.sizes, l.size)
	s.hold(f, len(l.body)+frame.Overhead)
	return l
}

func (s *sender) hold(f *flight, bytes int) {
	f.held += bytes
	s.held += bytes
}

func (s *sender) addCall() (ref uint64, l line) {
	ref, f := s.addFlight()
	return ref, s.addLine(f)
}

func (s *sender) latest() *flight { return s.flights[len(s.flights)-1] }

// message returns the message for the line that was added last.
func (s *sender) message(l line) api.Delivery {
	d := s.Message
	d.Body = l.body
	if d.Key != "" {
		d.Key = Key(d.Key, s.Skip+s.begun)
	}
	return d
}

func (s *sender) beginDirect() {
	ref, l := s.addCall()
	d, f := s.message(l), s.latest()
	ctx, cancel := context.WithTimeout(s.directCtx, s.timeoutOf(f))
	f.cancel = cancel
	s.direct.Go(func() {
		defer cancel()
		r, err := s.Deliver(ctx, d)
		if err == nil {
			err = d.Check(r)
		}
		s.directResults <- agentconn.Result{Ref: ref, Result: r, Err: err}
	})
}

// beginQuiet sends waiting lines for up to a quarter of the window, and a flush that confirms them.
func (s *sender) beginQuiet() {
	ref, f := s.addFlight()
	f.quiet = s.pipeline.Quiet(s.message(s.addLine(f)))
	for len(s.waiting) > 0 && f.held < maxHeld/4 && s.waiting[0].size <= api.MaxMessage && s.fits(s.waiting[0]) {
		s.pipeline.Quiet(s.message(s.addLine(f)))
	}
	s.pipeline.Flush(ref)
	s.pipeline.Transmit()
}

// cancelCalls asks for the true outcome of each call now.
func (s *sender) cancelCalls() {
	for i, f := range s.flights {
		if !f.done && f.quiet == 0 {
			s.cancelCall(i)
		}
	}
}

// cancelCall cancels flights[i], which is a call without a result.
func (s *sender) cancelCall(i int) {
	if cancel := s.flights[i].cancel; cancel != nil {
		cancel()
	} else {
		s.pipeline.Cancel(s.firstRef + uint64(i))
	}
}
