package hub

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/flush"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/status"
	"github.com/parley-mesh/parley/unicast"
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
		if !yield(api.Record{Type: api.RecordAttached, Session: l.session, Agent: agent, Reports: true}, nil) {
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

// errUnseen is the result of a message that a listener gave back.
var errUnseen = errors.New("the listener gave the message back")

// notStartedError stands for api.Answer.NotStarted.
type notStartedError struct{ why string }

// NotStartedText begins the detail of a NoListenerError whose command could not start.
const NotStartedText = "its command could not start: "

func (e notStartedError) Error() string { return NotStartedText + e.why }

// rejection is what the sender of a message on topic is told.
func (e notStartedError) rejection(topic string) error {
	return &NoListenerError{Topic: topic, detail: " (" + e.Error() + ")"}
}

// verdictError is a listener's failure that tells an outbox what to do next.
type verdictError struct {
	text    string
	verdict error // outbox.ErrNotNow or outbox.ErrNever
}

func (e verdictError) Error() string { return e.text }
func (e verdictError) Unwrap() error { return e.verdict }

// errorOf returns the error that a listener's answer stands for, or nil.
func errorOf(a api.Answer) error {
	switch a.Verdict {
	case api.Declined, api.Returned:
		return errUnseen
	case api.NotStarted:
		return notStartedError{a.Err}
	case api.NotNow:
		return verdictError{a.Err, outbox.ErrNotNow}
	case api.Never:
		return verdictError{a.Err, outbox.ErrNever}
	}
	if a.Err != "" {
		return errors.New(a.Err)
	}
	return nil
}

// Answer records the answer of a listener or subscriber. An answer that comes too late is ignored.
// An answer to api.SeqDrain says that the listener wants no further messages.
func (h *Hub) Answer(session string, seq uint64, a api.Answer) { h.AnswerNow(session, seq, a, nil) }

// AnswerNow is Answer on a goroutine that reads a connection. It does not keep a.Reply.
func (h *Hub) AnswerNow(session string, seq uint64, a api.Answer, b *flush.Batch) {
	h.mu.Lock()
	l := h.find(session)
	if l == nil {
		h.mu.Unlock()
		if s, ok := h.subscribers.Load(session); ok {
			a.Reply = nil // a published message has none
			s.(*subscriber).answer(seq, a)
		}
		return
	}
	if seq == api.SeqDrain || a.Verdict == api.Declined {
		l.drain()
		h.exitUnserved(l.opts.Groups)
	}
	err := errorOf(a)
	r := result{reply: a.Reply, err: err, attempted: err != errUnseen}
	var pending *unicast.Pending
	d := l.given[seq]
	if d != nil {
		pending = d.takePending()
		if pending == nil {
			r.reply = bytes.Clone(r.reply)
		}
		l.answer(d, r)
		l.count(&d.msg, a)
	}
	h.notify()
	h.mu.Unlock()
	if pending != nil {
		finishPending(pending, d.msg.Topic, r, b)
	}
}

// Report changes the slots and the state of a listener or subscriber. While the command of a
// listener is down, the node is out of its groups. The error says that it cannot enter them again.
func (h *Hub) Report(session string, r api.ListenerReport) error {
	if s, ok := h.subscribers.Load(session); ok {
		s.(*subscriber).report(r)
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	l := h.find(session)
	if l == nil {
		return nil
	}
	if l.command.Down && !r.Down && !l.draining {
		if err := h.enter(l.opts.Groups); err != nil {
			return err
		}
	}
	l.apply(r)
	if r.Down {
		h.exitUnserved(l.opts.Groups)
	}
	h.notify()
	return nil
}

// SetFrozen says whether the client of a listener or subscriber has stopped reading.
func (h *Hub) SetFrozen(string, bool) {}

// find returns the listener of a session, or nil.
func (h *Hub) find(session string) *listener {
	for _, l := range h.listeners {
		if l.session == session {
			return l
		}
	}
	return nil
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
