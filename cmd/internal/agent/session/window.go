package session

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// calls tracks a session's calls in flight, and limits their number and size (the window).
type calls struct {
	mu     sync.Mutex
	open   []*clientCall // unordered; each call stores its index
	bytes  int
	memory share         // accounts for bytes
	idle   []*clientCall // free list; only the reading goroutine takes from it
}

// openCall registers a call with a body of size bytes, if the window allows it. The caller must complete the call.
func (s *session) openCall(ref frame.Ref, kind string, size int) (*clientCall, error) {
	if kind == frame.TypeFlush { // a flush is allowed during a shutdown, because it only waits for accepted messages
		s.work.extend()
	} else if err := s.work.begin(); err != nil {
		return nil, err
	}
	c, err := s.calls.add(s, ref, size)
	if err != nil {
		s.work.done()
		return nil, err
	}
	c.kind = kind
	return c, nil
}

func (w *calls) add(s *session, ref frame.Ref, size int) (c *clientCall, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case len(w.open) >= s.Calls:
		return nil, windowFull("this connection has %d calls in flight; wait for a result", s.Calls)
	case size > 0 && w.bytes+size > s.Window:
		return nil, windowFull("this connection has %d bytes in flight, and the window is %d; wait for a result", w.bytes, s.Window)
	case size > 0 && !w.memory.allows(w.bytes+size):
		return nil, windowFull("the agent's memory limit for client calls has been reached, with %d bytes from this connection; wait for a result", w.bytes)
	}
	if s.Bodies != nil {
		if err := s.Bodies.Take(size); err != nil {
			return nil, err
		}
	}
	if last := len(w.idle) - 1; last >= 0 {
		c, w.idle = w.idle[last], w.idle[:last]
	} else {
		c = &clientCall{session: s}
	}
	c.ref, c.size, c.index = ref, size, len(w.open)
	c.cancel, c.isStarted = nil, false
	w.open = append(w.open, c)
	w.bytes += size
	w.memory.set(w.bytes)
	return c, nil
}

var errWindowFull = errors.New("the window is full")

func windowFull(format string, args ...any) *api.Fault {
	return api.NewFault(api.CodeBusy, "", fmt.Sprintf(format, args...), errWindowFull)
}

// remove frees the slot of c, which must not be used afterwards.
func (w *calls) remove(c *clientCall) (isLast bool) {
	if c.Bodies != nil {
		c.Bodies.Release(c.size)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	last := w.open[len(w.open)-1]
	last.index, w.open[c.index] = c.index, last
	w.open = w.open[:len(w.open)-1]
	w.bytes -= c.size
	w.memory.set(w.bytes)
	w.idle = append(w.idle, c)
	return len(w.open) == 0
}

// cancel cancels the matching calls. It runs only on the reading goroutine, so no call can be reused meanwhile.
func (w *calls) cancel(match func(*clientCall) bool) {
	w.mu.Lock()
	found := slices.DeleteFunc(slices.Clone(w.open), func(c *clientCall) bool { return !match(c) })
	w.mu.Unlock()
	for _, c := range found {
		switch {
		case c.isStarted:
			c.attempt.giveUp()
		case c.cancel != nil:
			c.cancel()
		}
	}
}
