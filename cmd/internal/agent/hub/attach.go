package hub

import (
	"bytes"
	"context"
	"errors"
	"iter"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
)

func (h *Hub) attach(opts api.ListenOptions) (*listener, error) {
	h.mu.Lock()
	defer h.unlock(nil)
	if h.state == closed {
		return nil, api.Stopping("", ErrStopping)
	}
	if err := h.enterLocked(opts.Groups); err != nil {
		return nil, err
	}
	l := newListener(opts, h.memory)
	l.presenceChanged = true
	h.joinProcessLocked(l)
	h.index.add(l)
	h.rememberPatternsLocked(l)
	h.resumeLocked(l)
	h.touchLocked(l)
	return l, nil
}

func (h *Hub) detach(l *listener) {
	h.mu.Lock()
	defer h.unlock(nil)
	h.returnFollowersLocked(l)
	h.detachLocked(l)
}

// disconnect detaches a listener whose events are no longer being read. ctx is the context passed to Listen.
func (h *Hub) disconnect(ctx context.Context, l *listener) {
	if errors.Is(context.Cause(ctx), api.ErrListenerCancelled) {
		h.detach(l)
	} else {
		h.lose(l)
	}
}

func (h *Hub) detachLocked(l *listener) {
	if !l.presence.isAttached() {
		return
	}
	h.endLocked(l, errListenerGone)
	h.exitUnservedLocked(l.opts.Groups)
	if l.presence == ended {
		h.rememberEndedLocked(l)
	}
}

// Listen attaches a listener and yields its events until ctx is done or the caller stops iterating.
func (h *Hub) Listen(ctx context.Context, agent string, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	l, err := h.attach(opts)
	if err == nil {
		context.AfterFunc(ctx, func() { h.disconnect(ctx, l) })
	}
	return func(yield func(api.ListenerEvent, error) bool) {
		if err != nil {
			yield(api.ListenerEvent{}, err)
			return
		}
		defer h.disconnect(ctx, l)
		if !yield(api.ListenerEvent{Type: api.ListenerAttached, ListenerID: l.listenerID, Agent: agent}, nil) {
			return
		}
		for {
			ev, ok := h.next(l)
			switch {
			case ok && ev.Type == api.ListenerEnd:
				yield(ev, nil)
				return
			case ok:
				if !yield(ev, nil) {
					return
				}
			case h.isClosed():
				yield(api.ListenerEvent{}, api.Stopping("", ErrStopping))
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

func (h *Hub) next(l *listener) (api.ListenerEvent, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	ev, ok := l.pop()
	l.isYielding = ok
	if ok {
		return ev, true
	}
	if l.isFinished() || !l.presence.isAttached() && h.state != closed {
		return api.ListenerEvent{Type: api.ListenerEnd}, true
	}
	return api.ListenerEvent{}, false
}

func (h *Hub) isClosed() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.state == closed
}

// NotStartedText is the prefix of the detail in a NoListenerError for a command that could not start.
const NotStartedText = wiretext.CommandNotStarted

// verdictError is a listener's failure that tells the outbox whether and when to retry.
type verdictError struct {
	text    string
	verdict error // outbox.ErrNotNow or outbox.ErrNever
}

func (e verdictError) Error() string { return e.text }
func (e verdictError) Unwrap() error { return e.verdict }

func errorOf(a api.Answer, topic string) error {
	switch a.Verdict {
	case api.Finished:
	case api.Never:
		return verdictError{a.Err, outbox.ErrNever}
	case api.NotNow:
		if a.Delay > 0 {
			return verdictError{a.Err, outbox.NotNowFor(a.Delay)}
		}
		return verdictError{a.Err, outbox.ErrNotNow}
	case api.NotStarted:
		return &NoListenerError{Topic: topic, detail: " (" + NotStartedText + a.Err + ")"}
	default:
		return errUnseen
	}
	switch {
	case a.Err == "":
		return nil
	case a.ExitCode != 0:
		return &wiring.ExitError{Text: a.Err, Code: a.ExitCode, Output: bytes.Clone(a.Reply)}
	}
	return errors.New(a.Err)
}

// Answer records the answer of a listener or subscriber. A late answer is ignored. An answer to api.SeqDrain means
// that the listener wants no further messages.
func (h *Hub) Answer(listenerID string, seq uint64, a api.Answer) {
	h.AnswerNow(listenerID, seq, a, nil)
}

// AnswerNow is like Answer, for the goroutine that reads a client's connection. Fast-path replies are sent when b is
// flushed. It does not retain a.Reply.
func (h *Hub) AnswerNow(listenerID string, seq uint64, a api.Answer, b *flush.Batch) {
	if s := h.findSubscriber(listenerID); s != nil {
		a.Reply = nil // published messages have no reply
		s.answer(seq, a)
		return
	}
	h.mu.Lock()
	defer h.unlock(b)
	l := h.findLocked(listenerID)
	if l == nil {
		return
	}
	switch declines := a.Verdict == api.Declined; {
	case seq == api.SeqDrain && declines:
		h.dismissLocked(l)
	case seq == api.SeqDrain:
		h.beginDrainLocked(l, h.arrivals)
	case declines:
		h.beginDrainLocked(l, 0)
	}
	d := l.given[seq]
	if d == nil {
		return
	}
	d.isExpired = a.Verdict == api.Expired
	if a.Oversize && d.msg.WantsResult { // drop an oversized result instead of failing, because a retry would repeat the work
		a = api.Answer{NoResult: true}
	}
	r := result{reply: a.Reply, isResult: !a.NoResult, err: errorOf(a, d.msg.Topic), attempted: a.Verdict.HasRun()}
	if r.err != nil {
		r.reply = nil
		h.noteOverdueLocked(d, a)
	}
	// Blame the shutdown, which probably killed the command: supervisors such as systemd signal all processes of a
	// service.
	if (l.drain != nil || h.isShuttingDown) && isUnreported(a) {
		r.cutoff = byShutdown
	}
	if d.msg.pending == nil {
		r.reply = bytes.Clone(r.reply)
	}
	switch {
	case r.err != nil && d.isFollower: // it was canceled before it started
	case r.err != nil && r.attempted && d.wasCutShort():
		l.counts.Failed++ // count the failure, but do not report the handler as failing, because it had too little time
	default:
		l.count(&d.msg.Message, a)
	}
	h.finishLocked(d, r)
}

// beginDrainLocked stops giving l new messages. l still receives queued messages that were already acknowledged to
// their senders, up to arrival number last.
func (h *Hub) beginDrainLocked(l *listener, last uint64) {
	if l.drain == nil || last < l.drain.last {
		l.drain = &drain{last}
	}
	h.touchLocked(l)
	h.exitUnservedLocked(l.opts.Groups)
}

// dismissLocked detaches a listener whose drain has timed out. Acknowledged messages that no other listener can take
// are counted in l.lost and reported to the client.
func (h *Hub) dismissLocked(l *listener) {
	h.returnFollowersLocked(l)
	h.detachLocked(l)
	l.lost += l.waiting.count(func(m *message) bool { return m.acknowledged && !m.hasSuccessor() })
}

// Report updates the slots and the state of a listener or subscriber. While a listener's command is down, the node
// leaves that listener's groups. Report returns an error if it cannot rejoin them.
func (h *Hub) Report(listenerID string, r api.ListenerReport) error {
	if s := h.findSubscriber(listenerID); s != nil {
		s.change(func() { s.apply(r) })
		return nil
	}
	h.mu.Lock()
	defer h.unlock(nil)
	l := h.findLocked(listenerID)
	if l == nil {
		return nil
	}
	if l.command.Down && !r.Down && l.drain == nil {
		if err := h.enterLocked(l.opts.Groups); err != nil {
			return err
		}
	}
	l.apply(r)
	h.touchLocked(l)
	if r.Down {
		h.exitUnservedLocked(l.opts.Groups)
	}
	return nil
}

// SetFrozen records whether the client of a listener or subscriber has stopped responding. A frozen client has no
// free slots.
func (h *Hub) SetFrozen(listenerID string, frozen bool) {
	if s := h.findSubscriber(listenerID); s != nil {
		s.change(func() { s.setFrozen(frozen) })
		return
	}
	h.mu.Lock()
	defer h.unlock(nil)
	if l := h.findLocked(listenerID); l != nil {
		l.setFrozen(frozen)
		h.touchLocked(l)
		h.touchWaitingLocked()
	}
}

func (h *Hub) findLocked(listenerID string) *listener {
	if l := h.index.byID[listenerID]; l != nil && l.presence.isAttached() {
		return l
	}
	return nil
}

func (h *Hub) findSubscriber(listenerID string) *subscriber {
	value, _ := h.subscribers.Load(listenerID)
	s, _ := value.(*subscriber)
	return s
}

func (h *Hub) Size() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.index.byID) - len(h.index.ended)
}

func (h *Hub) Limits() []meter.Limit {
	h.mu.Lock()
	defer h.mu.Unlock()
	var fullest int
	for l := range h.index.all() {
		fullest = max(fullest, l.waiting.memory.Held())
		if l.role != answers {
			fullest = max(fullest, l.bytes)
		}
	}
	return []meter.Limit{
		{Name: "listener_queue_bytes", Unit: "bytes", Used: int64(fullest), Max: queueBytes},
		{Name: "all_listener_queues_bytes", Unit: "bytes", Used: int64(h.copyMemory.Held()), Max: copiesBytes},
	}
}
