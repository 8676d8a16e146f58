package agentconn

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// MaxCalls limits a Pipeline's calls in flight, even if the agent allows more.
const MaxCalls = 1024

// defaultTimeout is the timeout that the agent applies to a frame that specifies none.
const defaultTimeout = 5 * time.Second

// helloTimeout is how long a silent agent has to answer a hello before a Pipeline considers it frozen.
const helloTimeout = 5 * time.Second

// Pipeline sends many messages over one session, without waiting for their results.
//
// Its methods must be called from one goroutine, and only Close blocks. The caller must stay within Limits, call
// Transmit before it waits, and read Results. A quiet message is one that gets a Result only if it fails.
type Pipeline struct {
	client  *Client
	session *session
	timeout time.Duration // timeout of each quiet message
	quiet   uint64

	results chan Result
	closed  chan struct{}
	readErr error // why the results channel was closed
}

// Result is the answer to a call or a flush, or the fault of a quiet message.
type Result struct {
	Ref    uint64
	Number uint64 // number of the quiet message; otherwise 0
	api.Result
	Err error // an *api.Fault
}

// OpenPipeline connects to the agent, waiting up to timeout if it is not running. Each quiet message has the same
// timeout. The caller must call Close.
//
// Any error is an *api.Fault.
func (c *Client) OpenPipeline(ctx context.Context, timeout time.Duration) (*Pipeline, error) {
	p := &Pipeline{client: c, timeout: timeout, results: make(chan Result, MaxCalls), closed: make(chan struct{})}
	opening, cancelOpening := context.WithTimeout(ctx, timeout+helloTimeout)
	defer cancelOpening()
	waiting, cancelWaiting := context.WithTimeout(ctx, timeout)
	defer cancelWaiting()
	err := retryWhileUnreachable(waiting, func() (err error) {
		p.session, err = c.openSession(opening)
		if f, ok := errors.AsType[*api.Fault](err); ok {
			f.Outcome = api.NotDelivered
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	go p.read() // Close stops it and waits for it
	return p, nil
}

func (p *Pipeline) Limits() frame.Limits {
	limits := p.session.welcome.Limits
	limits.Calls = min(limits.Calls, MaxCalls)
	return limits
}

// Call queues a message that gets a Result. It copies the body.
func (p *Pipeline) Call(ref uint64, d api.Delivery, timeout time.Duration) {
	f := frame.Message(frame.NumberRef(ref), d, timeout)
	p.session.queue(&f)
}

// Quiet queues a push or a publish that gets a Result only if it fails, and returns its number.
func (p *Pipeline) Quiet(d api.Delivery) (number uint64) {
	f := frame.Message(frame.Ref{}, d, p.timeout)
	if f.Timeout == defaultTimeout {
		f.Timeout = 0 // the agent has a fast path for frames without options
	}
	p.session.queue(&f)
	p.quiet++
	return p.quiet
}

// Flush queues a call whose Result arrives after the faults of all earlier quiet messages.
func (p *Pipeline) Flush(ref uint64) {
	p.session.queue(&frame.FromClient{Type: frame.TypeFlush, Ref: frame.NumberRef(ref)})
}

// Cancel cancels a call, which still gets a Result.
func (p *Pipeline) Cancel(ref uint64) {
	p.session.queue(&frame.FromClient{Type: frame.TypeCancel, Ref: frame.NumberRef(ref)})
}

func (p *Pipeline) Transmit() { p.session.transmit() }

// Results returns the channel of results, which is closed when the session closes.
func (p *Pipeline) Results() <-chan Result { return p.results }

// Lost returns the fault to report for each message that still has no Result after the Results channel has closed.
func (p *Pipeline) Lost() error {
	if f, ok := errors.AsType[*api.Fault](p.readErr); ok {
		return api.NewFault(f.Code, api.Unknown, fmt.Sprintf("the agent closed the session (%s): %s", api.Unknown, f.Message), f)
	}
	if errors.Is(p.readErr, os.ErrDeadlineExceeded) {
		return p.client.frozen(p.readErr, api.Unknown)
	}
	return p.client.unreachable(context.Background(), p.readErr, api.Unknown)
}

// Close closes the session, and drops any frames that have not been written.
func (p *Pipeline) Close() {
	close(p.closed)
	p.session.close(0)
	for range p.results {
	}
}

func (p *Pipeline) read() {
	defer close(p.results)
	frames := frame.NewReader(readerFunc(p.readUnlessFrozen))
	var f frame.FromAgent
	for {
		p.readErr = frames.ReadAgent(&f)
		if p.readErr != nil {
			return
		}
		if f.Type != frame.TypeResult && f.Type != frame.TypeFault {
			continue
		}
		if f.Ref.IsZero() && f.Number == 0 {
			p.readErr = FaultIn(&f)
			return
		}
		select {
		case p.results <- pipelineResult(&f):
		case <-p.closed:
			return
		}
	}
}

// readUnlessFrozen reads from the agent, and fails if the agent is frozen. A long silence does not prove this, because
// a quiet message's timeout starts only when the agent processes the message. After such a silence, readUnlessFrozen
// therefore sends a hello, and fails only if the agent does not answer.
func (p *Pipeline) readUnlessFrozen(b []byte) (int, error) {
	s := p.session
	_ = s.conn.SetReadDeadline(time.Now().Add(max(p.timeout, grace)))
	n, err := s.in.Read(b)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return n, err
	}
	s.send(&frame.FromClient{Type: frame.TypeHello})
	_ = s.conn.SetReadDeadline(time.Now().Add(helloTimeout))
	return s.in.Read(b)
}

func pipelineResult(f *frame.FromAgent) Result {
	r := Result{Number: f.Number, Result: resultIn(f)}
	r.Reply = bytes.Clone(r.Reply)
	if ref, ok := f.Ref.Number(); ok {
		r.Ref = ref
	}
	if f.Type == frame.TypeFault {
		r.Err = FaultIn(f)
	}
	return r
}
