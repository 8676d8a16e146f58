package hub

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/pubsub"
)

// knownTimeout is how long Subscribe waits for publishers to learn of a subscription. After that, it proceeds with a
// warning.
const knownTimeout = 10 * time.Second

// subscriber passes the messages of a subscription to a client as listener events. The subscription lasts as long as
// the client's session, even if its commands fail.
type subscriber struct {
	ctx        context.Context // the client's context
	stopping   <-chan struct{} // closed when the agent begins to shut down
	countLost  func()          // adds a message to Hub.Lost
	listenerID string
	group      string
	proven     bool
	opts       api.ListenOptions
	events     chan api.ListenerEvent
	announced  chan struct{}  // closed once the ListenerAttached event has been sent
	dismissed  chan struct{}  // closed when the client's drain has timed out
	changed    await.Notifier // notified after a report, after retireLocked, and when a mark is answered
	stream     stream
	messages   atomic.Uint64 // counter for message IDs

	isAnnounced atomic.Bool // caches that announced is closed

	mu sync.Mutex
	activity
	sub     *pubsub.Subscription
	seq     uint64
	taken   int // messages that count toward opts.Limit
	pending map[uint64]chan api.Answer
	state   subscriberState
	missed  int // queued messages that the client did not get
}

type subscriberState uint8

const (
	subscribed subscriberState = iota
	retired                    // unsubscribed by the client or by its limit; queued messages are still delivered
	dismissed                  // the drain timed out; queued messages are dropped, and the client is told how many
)

// Subscribe yields the events of a subscription to the patterns of opts, or to one pattern in one group.
func (h *Hub) Subscribe(ctx context.Context, agent string, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return func(yield func(api.ListenerEvent, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		s, err := h.newSubscriber(ctx, opts)
		if err != nil {
			yield(api.ListenerEvent{}, err)
			return
		}
		defer s.close(h.draining)
		h.subscribers.Store(s.listenerID, s)
		defer h.subscribers.Delete(s.listenerID)

		ev := api.ListenerEvent{Type: api.ListenerAttached, ListenerID: s.listenerID, Agent: agent}
		brief, stop := context.WithTimeout(ctx, knownTimeout)
		defer stop()
		if err := s.sub.Known(brief); errors.Is(err, context.DeadlineExceeded) {
			ev.Warning = fmt.Sprintf(`messages may be missed: %v; run "parley doctor"`, err)
		}
		for yield(ev, nil) && ev.Type != api.ListenerEnd {
			if ev.Type == api.ListenerAttached {
				close(s.announced)
			}
			select {
			case ev = <-s.events:
			case <-s.sub.Done():
				if isStream(opts) && !opts.Sink.AwaitWritten(ctx) { // stay registered for AwaitStreams until the queue is written
					return
				}
				ending, left := s.finalState()
				if left > 0 && !yield(api.ListenerEvent{Type: api.ListenerLagged, Lost: left}, nil) {
					return
				}
				if ending == subscribed {
					yield(api.ListenerEvent{}, api.Stopping("", ErrStopping))
					return
				}
				ev = api.ListenerEvent{Type: api.ListenerEnd}
			case <-ctx.Done():
				return
			}
		}
	}
}

func (h *Hub) newSubscriber(ctx context.Context, opts api.ListenOptions) (s *subscriber, err error) {
	patterns := len(opts.Topics)
	if patterns == 0 || patterns > api.MaxPatterns || len(opts.Groups) > 1 || patterns > 1 && len(opts.Groups) > 0 || opts.Slots > api.MaxSlots {
		return nil, api.NewFault(api.CodeUsage, "", fmt.Sprintf(
			"a subscription can have up to %d patterns (only one in a group), and at most %d slots", api.MaxPatterns, api.MaxSlots), nil)
	}
	s = &subscriber{
		ctx: ctx, listenerID: rand.Text(), group: strings.Join(opts.Groups, ""), proven: h.proven, opts: opts,
		stopping: h.draining.Done(), countLost: h.countLost, activity: newActivity(opts),
		events: make(chan api.ListenerEvent), announced: make(chan struct{}), dismissed: make(chan struct{}), pending: make(map[uint64]chan api.Answer),
	}
	parallel := s.slots
	if s.group == "" {
		parallel = max(parallel, 1) // keep one handler even without slots; it blocks in awaitSlot
	}
	handle := s.handle
	options := []pubsub.SubscribeOption{
		pubsub.Group(s.group), pubsub.Parallel(parallel), friend.Of(h.pubsub).AlsoMatch(opts.Topics[1:]),
		pubsub.OnLagged(func(n int) { s.notifyLagged(h.draining, n) }),
	}
	if opts.IsRemote { // a token that may only read must not be able to throttle the publishers
		options = append(options, friend.Of(h.pubsub).Untrusted())
	}
	if isStream(opts) {
		handle, options = s.handleStreamed, append(options, s.streamOptions(h.pubsub)...)
	}
	s.mu.Lock() // keeps a handler from using s.sub before it is set
	defer s.mu.Unlock()
	s.sub, err = h.pubsub.Subscribe(opts.Topics[0], handle, options...)
	if err != nil {
		return nil, subscribeFault(err)
	}
	return s, nil
}

func subscribeFault(err error) *api.Fault {
	code := api.CodeUsage
	switch {
	case errors.Is(err, pubsub.ErrClosed):
		return api.Stopping("", err)
	case errors.Is(err, pubsub.ErrQuota):
		code = api.CodeBusy
	}
	return api.NewFault(code, "", fmt.Sprintf("cannot subscribe: %v", cmp.Or(errors.Unwrap(err), err)), err)
}

func (s *subscriber) emit(ctx context.Context, ev api.ListenerEvent) bool {
	if s.opts.Sink != nil {
		return s.awaitAnnounced(ctx) && s.opts.Sink.Put(ctx, ev)
	}
	select {
	case s.events <- ev:
		return true
	case <-ctx.Done():
	case <-s.ctx.Done():
	}
	return false
}

// lastNoticeTimeout is how long an agent that is shutting down waits to tell a client about missed messages.
const lastNoticeTimeout = 10 * time.Millisecond

func (s *subscriber) notifyLagged(stopping context.Context, missed int) {
	ev := api.ListenerEvent{Type: api.ListenerLagged, Lost: missed}
	if s.emit(stopping, ev) {
		return
	}
	brief, cancel := context.WithTimeout(s.ctx, lastNoticeTimeout)
	defer cancel()
	if !s.emit(brief, ev) { // report the missed messages with the subscription's final events instead
		s.mu.Lock()
		defer s.mu.Unlock()
		s.missed += missed
	}
}

// close closes the subscription of a client that has disconnected. During a shutdown it drains the queue first, so
// that those messages are counted as lost.
func (s *subscriber) close(stopping context.Context) {
	if stopping.Err() != nil {
		_ = s.sub.Drain(stopping)
	}
	s.sub.Close()
}

func (h *Hub) countLost() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.state == stopping {
		h.lost++
	}
}

func (s *subscriber) awaitAnnounced(ctx context.Context) bool {
	if s.isAnnounced.Load() {
		return true
	}
	select {
	case <-s.announced:
		s.isAnnounced.Store(true)
		return true
	case <-ctx.Done():
	case <-s.ctx.Done():
	}
	return false
}

func (s *subscriber) fill(msg *api.Message, m *pubsub.Message) {
	msg.Kind = api.KindPublish
	if m.Kept {
		msg.Kind = api.KindKept
	}
	msg.From, msg.Proven, msg.Group = m.From, s.proven, s.group
	msg.Topic, msg.Headers, msg.Body = m.Topic, m.Headers, m.Body
}

// handle gives a message to the client and waits for its answer. A message that the client returns unhandled goes to
// another member of the group. Without a group, handle offers it to the same client again, to preserve the order.
func (s *subscriber) handle(ctx context.Context, m pubsub.Message) error {
	for id := fmt.Sprint(s.listenerID[:8], "-", s.messages.Add(1)); ; {
		if err := s.awaitSlot(ctx); err != nil {
			return err
		}
		a, err := s.offer(ctx, id, m)
		if err != nil {
			return err
		}
		if a.Verdict != api.Returned || s.group != "" {
			return s.result(a)
		}
	}
}

// awaitSlot waits until the client has a free slot. It returns immediately for a group subscription, whose concurrency
// pubsub already limits. It fails if the subscription is closing while the command is down.
func (s *subscriber) awaitSlot(ctx context.Context) error {
	stopping, stopped := s.stopping, false
	for {
		changed := s.changed.Next()
		s.mu.Lock()
		free, command, ending := s.capacity() > 0 || s.group != "", s.command, s.state
		isLeft := ending == dismissed || !free && command.Down && (ending == retired || stopped)
		isLost := isLeft && s.group == "" // a group's message goes to another member
		if isLost {
			s.missed++
		}
		s.mu.Unlock()
		if isLost {
			s.countLost()
		}
		switch {
		case ending == dismissed:
			return fmt.Errorf("%w: its subscriber has exited", pubsub.ErrUnseen)
		case free:
			return nil
		case command.Down && (ending == retired || stopped):
			return fmt.Errorf("%w: its handler cannot run: %s", pubsub.ErrUnseen, command.Error)
		}
		select {
		case <-changed:
		case <-stopping:
			stopping, stopped = nil, true
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", pubsub.ErrUnseen, context.Cause(ctx))
		}
	}
}

func (s *subscriber) offer(ctx context.Context, id string, m pubsub.Message) (api.Answer, error) {
	seq, limit, answered := s.begin()
	if answered == nil {
		return api.Answer{}, pubsub.ErrSkip
	}
	defer s.forget(seq)
	msg := &api.Message{Time: time.Now(), ID: id}
	s.fill(msg, &m)
	if !s.emit(ctx, api.ListenerEvent{Type: api.ListenerMessage, Seq: seq, Message: msg}) {
		return api.Answer{}, pubsub.ErrSkip
	}
	var overdue <-chan time.Time
	if limit > 0 {
		overdue = time.After(limit)
	}
	reason := ""
	select {
	case a := <-answered:
		return a, nil
	case <-s.dismissed:
		return api.Answer{}, errListenerGone
	case <-overdue:
		reason = errListenerStuck.Error()
	case <-ctx.Done():
	}
	// Cancel the command and wait for it to exit, so that its slot is not reused early. A shutdown ends the wait.
	brief, cancel := context.WithTimeout(s.ctx, stopTimeout)
	defer cancel()
	s.emit(brief, api.ListenerEvent{Type: api.ListenerCancel, Seq: seq, Reason: reason})
	select {
	case a := <-answered:
		if ctx.Err() == nil {
			return a, nil
		}
	case <-s.stopping:
	case <-brief.Done():
	}
	if s.ctx.Err() != nil {
		return api.Answer{}, errListenerGone
	}
	return api.Answer{}, cmp.Or(ctx.Err(), errListenerStuck)
}

func (s *subscriber) result(a api.Answer) error {
	switch {
	case a.Verdict.HasRun():
		return errorOf(a, "")
	case a.Verdict == api.Deferred:
		return pubsub.ErrDeferred
	case a.Verdict != api.NotStarted && s.group != "":
		return pubsub.ErrSkip
	}
	return fmt.Errorf("%w: %s", pubsub.ErrUnseen, a.Err)
}

// begin assigns the next sequence number and returns the answer timeout. answered is nil if the message limit has
// been reached.
func (s *subscriber) begin() (seq uint64, limit time.Duration, answered chan api.Answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.opts.Limit > 0 && s.taken == s.opts.Limit {
		return 0, 0, nil
	}
	s.seq++
	s.taken++
	s.pending[s.seq] = make(chan api.Answer, 1)
	if s.taken == s.opts.Limit {
		s.resizeLocked()
	}
	return s.seq, s.answerLimit(), s.pending[s.seq]
}

func (s *subscriber) forget(seq uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pending, seq)
	if s.opts.Limit > 0 && s.taken == s.opts.Limit && len(s.pending) == 0 {
		s.retireLocked(retired)
	}
}

func (s *subscriber) answer(seq uint64, a api.Answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch declines := a.Verdict == api.Declined; {
	case seq == api.SeqDrain && declines && s.state != dismissed:
		close(s.dismissed)
		s.retireLocked(dismissed)
	case seq == api.SeqDrain, declines:
		s.retireLocked(retired)
	}
	if s.stream.releaseLocked(seq) {
		s.changed.Notify()
	}
	answered := s.pending[seq]
	if answered == nil {
		return
	}
	delete(s.pending, seq)
	if a.Verdict == api.Returned {
		s.taken--
		s.resizeLocked()
	}
	s.count(&api.Message{Kind: api.KindPublish}, a)
	answered <- a
}

func (s *subscriber) change(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
	s.resizeLocked()
	s.changed.Notify()
}

// resizeLocked offers the client's slots to its group, or no slots once it has reached its message limit. s.mu is
// held.
func (s *subscriber) resizeLocked() {
	if s.opts.Limit > 0 && s.taken == s.opts.Limit {
		s.sub.Resize(0)
	} else {
		s.sub.Resize(s.capacity())
	}
}

// retireLocked stops new messages. s.mu is held.
func (s *subscriber) retireLocked(to subscriberState) {
	s.state = max(s.state, to)
	s.sub.Unsubscribe()
	s.changed.Notify()
}

func (s *subscriber) finalState() (_ subscriberState, left int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state, s.missed
}

func (s *subscriber) describe() Handler {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.activity.describe(s.listenerID, s.opts, len(s.pending))
	h.Subscribes = true
	return h
}
