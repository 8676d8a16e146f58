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
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/pubsub"
)

// knownTime is how long a subscriber waits for publishers before it starts with a warning.
const knownTime = 10 * time.Second

// Topics makes subscriptions; *pubsub.Topics is one.
type Topics interface {
	Subscribe(pattern string, handler pubsub.Handler, opts ...pubsub.SubscribeOption) (*pubsub.Subscription, error)
}

// subscriber passes the messages of a subscription to a client, as the records of a listener.
type subscriber struct {
	ctx     context.Context // of the client
	session string
	group   string
	proven  bool
	opts    api.ListenOptions
	records chan api.Record

	mu      sync.Mutex
	sub     *pubsub.Subscription
	seq     uint64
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

		rec := api.Record{Type: api.RecordAttached, Session: s.session, Agent: agent}
		brief, stop := context.WithTimeout(ctx, knownTime)
		defer stop()
		if err := s.sub.Known(brief); errors.Is(err, context.DeadlineExceeded) {
			rec.Warning = fmt.Sprintf(`messages may be missed: %s; run "parley doctor"`, strings.TrimPrefix(err.Error(), "pubsub: "))
		}
		for yield(rec, nil) && rec.Type != api.RecordEnd {
			select {
			case rec = <-s.records:
			case <-s.sub.Done():
				if rec = (api.Record{Type: api.RecordEnd}); !s.isRetired() {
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
		records: make(chan api.Record), pending: make(map[uint64]chan api.Answer),
	}
	s.mu.Lock() // a handler may run at once
	defer s.mu.Unlock()
	s.sub, err = h.pubsub.Subscribe(opts.Topics[0], s.handle, pubsub.Group(s.group), pubsub.Parallel(max(opts.Slots, 1)),
		pubsub.OnLagged(func(n int) { s.emit(h.draining, api.Record{Type: api.RecordLagged, Lost: n}) }))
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

func (s *subscriber) emit(ctx context.Context, rec api.Record) bool {
	select {
	case s.records <- rec:
		return true
	case <-ctx.Done():
	case <-s.ctx.Done():
	}
	return false
}

// handle gives a message to the client and waits for its answer.
func (s *subscriber) handle(ctx context.Context, m pubsub.Message) error {
	seq, answered := s.begin()
	if answered == nil {
		return pubsub.ErrSkip
	}
	defer s.answer(seq, api.Answer{}) // releases it in any case
	msg := &api.Message{
		Time: time.Now(), Kind: api.KindPublish, ID: fmt.Sprint(s.session[:8], "-", seq), From: m.From, Topic: m.Topic,
		Body: m.Body, Headers: m.Headers, Group: s.group, Proven: s.proven,
	}
	if m.Kept {
		msg.Kind = api.KindKept
	}
	if !s.emit(ctx, api.Record{Type: api.RecordMessage, Seq: seq, Message: msg}) {
		return pubsub.ErrSkip
	}
	select {
	case a := <-answered:
		return s.result(a)
	case <-ctx.Done():
	}
	// The command keeps its slot for the moment that it takes to end.
	brief, cancel := context.WithTimeout(s.ctx, time.Second)
	defer cancel()
	s.emit(brief, api.Record{Type: api.RecordCancel, Seq: seq})
	select {
	case <-answered:
	case <-brief.Done():
	}
	if s.ctx.Err() != nil {
		return errListenerGone
	}
	return ctx.Err()
}

func (s *subscriber) result(a api.Answer) error {
	switch {
	case a.Declined && s.group != "":
		return pubsub.ErrSkip
	case a.Declined && !s.opts.Answer: // an event stream has stored it for its client's return
		return pubsub.ErrDeferred
	case a.Declined || a.NotStarted:
		return fmt.Errorf("%w: %s", pubsub.ErrUnseen, a.Err)
	}
	return errorOf(a)
}

// begin numbers a message. answered is nil beyond the limit.
func (s *subscriber) begin() (seq uint64, answered chan api.Answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	limit := uint64(s.opts.Limit)
	if limit > 0 && s.seq == limit {
		return 0, nil
	}
	if s.seq++; s.seq == limit {
		s.retire()
	}
	s.pending[s.seq] = make(chan api.Answer, 1)
	return s.seq, s.pending[s.seq]
}

func (s *subscriber) answer(seq uint64, a api.Answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if seq == api.SeqDrain || a.Declined && s.opts.Answer {
		s.retire()
	}
	if answered := s.pending[seq]; answered != nil {
		answered <- a
		delete(s.pending, seq)
	}
}

// retire ends the stream after the queued messages. s.mu is held.
func (s *subscriber) retire() {
	s.retired = true
	s.sub.Unsubscribe()
}

func (s *subscriber) isRetired() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.retired
}
