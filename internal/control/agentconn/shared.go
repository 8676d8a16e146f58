package agentconn

import (
	"bytes"
	"context"
	"errors"
	"math"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// maxWaits is the agent's limit on calls that wait for a job. Such calls do not count against a session's window.
const maxWaits = 8192

// SharedSession carries the concurrent calls and streams of a client over one connection. It is safe for concurrent use.
//
// One goroutine reads the agent's frames, and passes each to the call or [Stream] with the same ref. That goroutine
// never waits for a caller, so a slow caller delays no others. Flow control limits the calls in flight, the unwritten
// frames, and each stream's unread frames.
type SharedSession struct {
	client *Client
	open   context.Context // canceled when the Link is closed
	conn   *session

	window, waits *window
	answerLock    chan struct{} // serializes large answers; see Stream.AwaitCapacity

	posted uint64 // the number of the latest quiet message; only Post uses it

	ended chan struct{} // closed after the last frame has been dispatched

	mu      sync.Mutex
	lastRef uint64
	calls   map[uint64]*call   // kept until the agent responds, even if the caller gives up; nil once the session is closed
	streams map[uint64]*Stream // kept until their last frame; nil once the session is closed
	cause   error              // why the session closed

	quietFaults map[uint64]*api.Fault // by number; kept until Confirm takes them
}

var errGoodbye = errors.New("the agent has shut down")

func newSharedSession(c *Client, open context.Context, conn *session) *SharedSession {
	limits := conn.welcome.Limits
	s := &SharedSession{
		client: c, open: open, conn: conn, ended: make(chan struct{}), answerLock: make(chan struct{}, 1),
		window: newWindow(load{limits.Calls, limits.Window}, c.isLibrary()), waits: newWindow(load{maxWaits, math.MaxInt}, false),
		calls: make(map[uint64]*call), streams: make(map[uint64]*Stream), quietFaults: make(map[uint64]*api.Fault),
	}
	go func() { s.end(s.read()) }() // exits when the connection closes; s.close waits for it
	return s
}

func (s *SharedSession) HasEnded() bool { return await.IsClosed(s.ended) }

func (s *SharedSession) close() {
	s.conn.close(s.client.Grace)
	<-s.ended
}

func (s *SharedSession) read() error {
	frames := frame.NewReader(s.conn.stream)
	var f frame.FromAgent
	for {
		if err := frames.ReadAgent(&f); err != nil {
			return err
		}
		ref, hasRef := f.Ref.Number()
		switch {
		case hasRef:
			f.Reply, f.Message.Body = bytes.Clone(f.Reply), bytes.Clone(f.Message.Body)
			s.dispatch(ref, &f)
		case f.Type == frame.TypePing:
			s.conn.sendEmptyLine()
		case f.Type == frame.TypeGoodbye:
			return errGoodbye
		case f.Number != 0:
			s.mu.Lock()
			s.quietFaults[f.Number] = FaultIn(&f)
			s.mu.Unlock()
		case f.Type == frame.TypeFault:
			return FaultIn(&f)
		}
	}
}

func (s *SharedSession) dispatch(ref uint64, f *frame.FromAgent) {
	s.mu.Lock()
	if c := s.calls[ref]; c != nil && (f.Type == frame.TypeResult || f.Type == frame.TypeFault || f.Type == frame.TypeWelcome) {
		delete(s.calls, ref)
		s.mu.Unlock()
		c.abandoned.release()
		c.response = *f
		c.done <- true
		return
	}
	defer s.mu.Unlock()
	if stream := s.streams[ref]; stream != nil && stream.receiveLocked(f) {
		delete(s.streams, ref)
	}
}

func (s *SharedSession) end(cause error) {
	s.conn.close(0) // also makes writtenBytes final
	s.mu.Lock()
	calls := s.calls
	s.calls, s.streams, s.cause = nil, nil, cause
	s.mu.Unlock()
	close(s.ended)
	for _, c := range calls {
		c.done <- false
	}
}

func (s *SharedSession) streamFault() *api.Fault {
	if s.open.Err() == nil && !errors.As(s.cause, new(*api.Fault)) {
		return s.client.exited(s.cause)
	}
	return s.endFault("")
}

func (s *SharedSession) endFault(outcome string) *api.Fault {
	f, isFault := errors.AsType[*api.Fault](s.cause)
	switch {
	case s.open.Err() != nil:
		return s.client.unreachable(s.open, s.open.Err(), outcome)
	case isFault:
		return api.NewFault(f.Code, outcome, "the agent closed the session"+inParens(outcome)+": "+f.Message, f)
	case s.cause == errGoodbye:
		return api.Stopping(outcome, nil)
	}
	return s.client.unreachable(s.open, s.cause, outcome)
}
