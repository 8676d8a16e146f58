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

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/pubsub"
)

// knownTime is how long a subscriber waits for publishers before it starts with a warning.
const knownTime = 10 * time.Second

// subscriber passes the messages of a subscription to a client, as the records of a listener.
// The subscription lasts as long as the client's session, whatever becomes of its commands.
type subscriber struct {
	ctx       context.Context // of the client
	stopping  <-chan struct{} // closed when the agent begins to stop
	session   string
	group     string
	proven    bool
	opts      api.ListenOptions
	records   chan api.Record
	announced chan struct{} // closed when the client has the first record
	changed   await.Bell    // rung after a report, after retire, and when a mark is answered
	stream    stream
	messages  atomic.Uint64 // numbers their IDs

	isAnnounced atomic.Bool // a quicker look at announced

	mu sync.Mutex
	activity
	sub     *pubsub.Subscription
	seq     uint64
	taken   int // messages that count toward opts.Limit
	pending map[uint64]chan api.Answer
	retired bool // by the client or its limit
}

// Subscribe yields the records of a subscription to the one pattern of opts, in at most one group.
func (h *Hub) Subscribe(ctx context.Context, agent string, opts api.ListenOptions) iter.Seq2[api.Record, error] {
	return func(yield func(api.Record, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		s, err := h.newSubscriber(ctx, opts)
		if err != nil {
			yield(api.Record{}, err)
			return
		}
		defer s.sub.Close()
		h.subscribers.Store(s.session, s)
		defer h.subscribers.Delete(s.session)

		rec := api.Record{Type: api.RecordAttached, Session: s.session, Agent: agent, Reports: true}
		brief, stop := context.WithTimeout(ctx, knownTime)
		defer stop()
		if err := s.sub.Known(brief); errors.Is(err, context.DeadlineExceeded) {
			rec.Warning = fmt.Sprintf(`messages may be missed: %v; run "parley doctor"`, err)
		}
		for yield(rec, nil) && rec.Type != api.RecordEnd {
			if rec.Type == api.RecordAttached {
				close(s.announced)
			}
			select {
			case rec = <-s.records:
			case <-s.sub.Done():
				if isStream(opts) && !opts.Sink.AwaitWritten(ctx) { // AwaitStreams must find it until then
					return
				}
				rec = api.Record{Type: api.RecordEnd}
				if !s.isRetired() {
					yield(api.Record{}, api.Stopping("", ErrStopping))
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

func (h *Hub) newSubscriber(ctx context.Context, opts api.ListenOptions) (s *subscriber, err error) {
	if len(opts.Topics) != 1 || len(opts.Groups) > 1 || opts.Slots > api.MaxSlots {
		return nil, api.NewFault(api.CodeUsage, "", fmt.Sprintf("a subscription has one pattern, at most one group, and at most %d slots", api.MaxSlots), nil)
	}
	s = &subscriber{
		ctx: ctx, session: rand.Text(), group: strings.Join(opts.Groups, ""), proven: h.proven, opts: opts,
		stopping: h.draining.Done(), activity: newActivity(opts),
		records: make(chan api.Record), announced: make(chan struct{}), pending: make(map[uint64]chan api.Answer),
	}
	parallel := s.slots
	if s.group == "" {
		parallel = max(parallel, 1) // it waits for its slot in handle
	}
	handle := s.handle
	options := []pubsub.SubscribeOption{
		pubsub.Group(s.group), pubsub.Parallel(parallel),
		pubsub.OnLagged(func(n int) { s.emit(h.draining, api.Record{Type: api.RecordLagged, Lost: n}) }),
	}
	if isStream(opts) {
		handle, options = s.pass, append(options, pubsub.Borrow())
	}
	s.mu.Lock() // a handler may run at once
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

// emit passes a record to the client, and reports whether that was done before ctx ended.
func (s *subscriber) emit(ctx context.Context, rec api.Record) bool {
	if s.opts.Sink != nil {
		return s.awaitAnnounced(ctx) && s.opts.Sink.Put(ctx, rec)
	}
	select {
	case s.records <- rec:
		return true
	case <-ctx.Done():
	case <-s.ctx.Done():
	}
	return false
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

// fill sets the fields of msg that come from m.
func (s *subscriber) fill(msg *api.Message, m *pubsub.Message) {
	msg.Kind = api.KindPublish
	if m.Kept {
		msg.Kind = api.KindKept
	}
	msg.From, msg.Proven, msg.Group = m.From, s.proven, s.group
	msg.Topic, msg.Headers, msg.Body = m.Topic, m.Headers, m.Body
}

// handle gives a message to the client and waits for its answer. A message that the client returns
// goes to another member of the group. Without a group it waits here, which keeps the order.
func (s *subscriber) handle(ctx context.Context, m pubsub.Message) error {
	for id := fmt.Sprint(s.session[:8], "-", s.messages.Add(1)); ; {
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

// awaitSlot waits until a subscriber without a group has its slot. A subscription that is to end
// does not wait for a command that is down.
func (s *subscriber) awaitSlot(ctx context.Context) error {
	stopping, stopped := s.stopping, false
	for {
		changed := s.changed.Next()
		s.mu.Lock()
		free, command, ending := s.slots > 0 || s.group != "", s.command, s.retired || stopped
		s.mu.Unlock()
		switch {
		case free:
			return nil
		case command.Down && ending:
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

// offer gives m to the client once.
func (s *subscriber) offer(ctx context.Context, id string, m pubsub.Message) (api.Answer, error) {
	seq, answered := s.begin()
	if answered == nil {
		return api.Answer{}, pubsub.ErrSkip
	}
	defer s.forget(seq)
	msg := &api.Message{Time: time.Now(), ID: id}
	s.fill(msg, &m)
	if !s.emit(ctx, api.Record{Type: api.RecordMessage, Seq: seq, Message: msg}) {
		return api.Answer{}, pubsub.ErrSkip
	}
	select {
	case a := <-answered:
		return a, nil
	case <-ctx.Done():
	}
	// The command keeps its slot until it has ended, unless the agent stops.
	brief, cancel := context.WithTimeout(s.ctx, stopTime)
	defer cancel()
	s.emit(brief, api.Record{Type: api.RecordCancel, Seq: seq})
	select {
	case <-answered:
	case <-s.stopping:
	case <-brief.Done():
	}
	if s.ctx.Err() != nil {
		return api.Answer{}, errListenerGone
	}
	return api.Answer{}, ctx.Err()
}

func (s *subscriber) result(a api.Answer) error {
	switch {
	case a.Verdict == api.Skipped, (a.Verdict == api.Declined || a.Verdict == api.Returned) && s.group != "":
		return pubsub.ErrSkip
	case a.Verdict == api.Deferred: // an event stream has stored it for its client's return
		return pubsub.ErrDeferred
	case a.Verdict == api.Declined || a.Verdict == api.NotStarted:
		return fmt.Errorf("%w: %s", pubsub.ErrUnseen, a.Err)
	}
	return errorOf(a)
}

// begin numbers a message. answered is nil beyond the limit.
func (s *subscriber) begin() (seq uint64, answered chan api.Answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.opts.Limit > 0 && s.taken == s.opts.Limit {
		return 0, nil
	}
	s.seq++
	s.taken++
	s.pending[s.seq] = make(chan api.Answer, 1)
	if s.taken == s.opts.Limit {
		s.resize()
	}
	return s.seq, s.pending[s.seq]
}

// forget ends the wait for the answer to seq, and the subscription after its last message.
func (s *subscriber) forget(seq uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pending, seq)
	if s.opts.Limit > 0 && s.taken == s.opts.Limit && len(s.pending) == 0 {
		s.retire()
	}
}

func (s *subscriber) answer(seq uint64, a api.Answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if seq == api.SeqDrain || a.Verdict == api.Declined {
		s.retire()
	}
	if s.stream.release(seq) {
		s.changed.Ring()
	}
	answered := s.pending[seq]
	if answered == nil {
		return
	}
	delete(s.pending, seq)
	if a.Verdict == api.Returned {
		s.taken--
		s.resize()
	}
	s.count(&api.Message{Kind: api.KindPublish}, a)
	answered <- a
}

func (s *subscriber) report(r api.ListenerReport) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.apply(r)
	s.resize()
	s.changed.Ring()
}

// resize offers the client's slots to its group, until it has all messages of its limit. s.mu is held.
func (s *subscriber) resize() {
	if s.opts.Limit > 0 && s.taken == s.opts.Limit {
		s.sub.Resize(0)
	} else {
		s.sub.Resize(s.slots)
	}
}

// retire ends the stream after the queued messages. s.mu is held.
func (s *subscriber) retire() {
	s.retired = true
	s.sub.Unsubscribe()
	s.changed.Ring()
}

func (s *subscriber) isRetired() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.retired
}

func (s *subscriber) describe() Handler {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.activity.describe(s.session, s.opts, len(s.pending))
	h.Subscribes = true
	return h
}
