package hub

import (
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/status"
)

// attach adds a listener and enters its groups. Its errors are *api.Faults.
func (h *Hub) attach(opts api.ListenOptions) (*listener, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return nil, api.Stopping("", ErrStopping)
	}
	if err := h.enter(opts.Groups); err != nil {
		return nil, err
	}
	l := newListener(rand.Text(), opts)
	h.listeners = append(h.listeners, l)
	h.rememberPatterns(l)
	h.notify()
	return l, nil
}

// detach removes a listener. Its delivered messages fail, and its queued ones go to other listeners.
func (h *Hub) detach(l *listener) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.listeners = slices.DeleteFunc(h.listeners, func(other *listener) bool { return other == l })
	l.abandon(errListenerGone)
	h.exitUnserved(l.opts.Groups)
	h.notify()
}

// Listen attaches a listener and yields its records, until ctx or the loop ends.
func (h *Hub) Listen(ctx context.Context, agent string, opts api.ListenOptions) iter.Seq2[api.Record, error] {
	l, err := h.attach(opts)
	if err == nil {
		context.AfterFunc(ctx, func() { h.detach(l) })
	}
	return func(yield func(api.Record, error) bool) {
		if err != nil {
			yield(api.Record{}, err)
			return
		}
		defer h.detach(l)
		if !yield(api.Record{Type: api.RecordAttached, Session: l.session, Agent: agent}, nil) {
			return
		}
		for {
			rec, ok := h.next(l)
			switch {
			case ok && rec.Type == api.RecordEnd:
				yield(rec, nil)
				return
			case ok:
				if !yield(rec, nil) {
					return
				}
			case h.isClosed():
				yield(api.Record{}, api.Stopping("", ErrStopping))
				return
			default:
				select {
				case <-l.wake:
				case <-ctx.Done():
					return
				}
			}
		}
	}
}

// next returns a listener's next record, if there is one.
func (h *Hub) next(l *listener) (api.Record, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if rec, ok := l.pop(); ok {
		return rec, true
	}
	if l.finished() {
		return api.Record{Type: api.RecordEnd}, true
	}
	return api.Record{}, false
}

func (h *Hub) isClosed() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.closed
}

// errDeclined stands for api.Answer.Declined.
var errDeclined = errors.New("the listener gave the message back")

// notStartedError stands for api.Answer.NotStarted.
type notStartedError struct{ why string }

// NotStartedText begins the detail of a NoListenerError whose command could not start.
const NotStartedText = "its command could not start: "

func (e notStartedError) Error() string { return NotStartedText + e.why }

// errorOf returns the error that a listener's answer stands for, or nil.
func errorOf(a api.Answer) error {
	switch {
	case a.Declined:
		return errDeclined
	case a.NotStarted:
		return notStartedError{a.Err}
	case a.Err != "":
		return errors.New(a.Err)
	}
	return nil
}

// Answer records the answer of a listener or subscriber. An answer that comes too late is ignored.
func (h *Hub) Answer(session string, seq uint64, a api.Answer) {
	if s, ok := h.subscribers.Load(session); ok {
		s.(*subscriber).answer(seq, a)
		return
	}
	h.answer(session, seq, a.Reply, errorOf(a))
}

// answer records a listener's answer and reports whether the listener had that message.
// An answer to api.SeqDrain says that the listener wants no further messages.
func (h *Hub) answer(session string, seq uint64, reply []byte, err error) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, l := range h.listeners {
		if l.session == session {
			if seq == api.SeqDrain || err == errDeclined {
				l.drain()
				h.exitUnserved(l.opts.Groups)
			}
			found := l.answer(seq, result{reply: reply, err: err, attempted: err != errDeclined})
			h.notify()
			return found
		}
	}
	return false
}

// Size returns the number of listeners.
func (h *Hub) Size() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.listeners)
}

// Limits returns how full the queues of listeners are.
func (h *Hub) Limits() []status.Limit {
	h.mu.Lock()
	defer h.mu.Unlock()
	var fullest int
	for _, l := range h.listeners {
		fullest = max(fullest, l.bytes)
	}
	return []status.Limit{
		{Name: "listener_queue_bytes", Unit: "bytes", Used: int64(fullest), Max: queueBytes},
		{Name: "all_listener_queues_bytes", Unit: "bytes", Used: int64(h.queued), Max: queuesBytes},
	}
}
