package unicast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// totalBacklogFactor is how many times Config.QueueBytes the messages of all senders may
// have that are accepted and not yet handled.
const totalBacklogFactor = 4

// backlogs hold the messages whose callers do not wait for the handler: Accepted ones, or this node's
// pushes to itself. While a sender has any, one goroutine passes them to the handler in order.
type backlogs struct {
	m *Messenger

	mu              sync.Mutex
	senders         map[string]*backlog
	messages, bytes int
	shrunk          await.Notifier
}

// backlog is that of one sender.
type backlog struct {
	waiting []backlogItem
	bytes   int
}

// backlogItem is a message whose caller does not wait for the handler.
type backlogItem struct {
	env     codec.Envelope
	in      *sp.Inbound // without the body; nil: from this node itself
	gate    *wait.Gate  // which it has entered, so that Shutdown waits for it
	arrived time.Time
}

// newBacklogItem returns env with a body of its own, so that it outlasts the call that brought it.
func newBacklogItem(env *codec.Envelope, in *sp.Inbound, gate *wait.Gate) backlogItem {
	item := backlogItem{env: *env, gate: gate, arrived: time.Now()}
	item.env.Body = ownedBody(in, env.Body)
	if in != nil {
		item.in = &sp.Inbound{Remote: in.Remote, Peer: in.Peer}
	}
	return item
}

func (item *backlogItem) size() int {
	return len(item.env.Body) + headerBytes(item.env.Headers) + codec.EnvelopeOverhead
}

// addLocked queues item, or fails with ErrClosed or ErrBusy. An empty backlog admits a message of any size.
// The caller holds mu.
func (x *backlogs) addLocked(item backlogItem) error {
	from, size, limit := item.env.From, item.size(), x.m.cfg.QueueBytes
	b := x.senders[from]
	if x.m.ctx.Err() != nil {
		return ErrClosed
	}
	allFull := x.bytes > 0 && (x.bytes+size-1)/totalBacklogFactor >= limit // a product could overflow
	senderFull := b != nil && b.bytes > 0 && b.bytes+size > limit
	if allFull || senderFull {
		return ErrBusy
	}
	if b == nil {
		// The sender has no goroutine at present.
		b = new(backlog)
		if !x.m.tasks.Start(func() { x.work(from) }) {
			return ErrClosed
		}
		x.senders[from] = b
	}
	b.waiting, b.bytes = append(b.waiting, item), b.bytes+size
	x.messages, x.bytes = x.messages+1, x.bytes+size
	return nil
}

// next removes the oldest message of a sender. False ends its backlog.
func (x *backlogs) next(from string) (item backlogItem, ok bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	b := x.senders[from]
	if len(b.waiting) == 0 {
		delete(x.senders, from)
		return item, false
	}
	item, b.waiting[0] = b.waiting[0], backlogItem{}
	b.waiting, b.bytes = b.waiting[1:], b.bytes-item.size()
	x.messages, x.bytes = x.messages-1, x.bytes-item.size()
	x.shrunk.Notify()
	return item, true
}

// work empties the backlog of a sender. If a handler ends the goroutine, another one takes over.
func (x *backlogs) work(from string) {
	item, more := x.next(from)
	defer func() {
		if !more {
			// The backlog is empty, and no handler has ended the goroutine.
			return
		}
		item.gate.Leave()
		if !x.m.tasks.Start(func() { x.work(from) }) {
			x.work(from) // after Close it runs no handler
		}
	}()
	kind, lost, size := item.env.Kind, 0, 0
	for ; more; item, more = x.next(from) {
		if x.m.ctx.Err() == nil {
			x.handle(&item)
		} else {
			// Close has begun, so the rest is only counted.
			lost, size = lost+1, size+item.size()
		}
		item.gate.Leave()
	}
	switch m := x.m; {
	case lost == 0:
		// All messages have had their turn.
	case kind == codec.KindPush:
		// These are this node's pushes to itself, so it counts them as their sender.
		m.counters.losses.lost(from, ErrClosed, lost, size)
		m.log.Warn("queued pushes were lost", slog.String("peer", from), slog.Int("messages", lost), slog.Int("bytes", size), slog.Any("err", ErrClosed))
	default:
		m.counters.acceptedLost.Add(uint64(lost))
		m.quiet.Warn("accepted messages were lost", slog.String("peer", from), slog.Int("messages", lost), slog.Any("err", ErrClosed))
	}
}

func (x *backlogs) queued() (messages, bytes int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.messages, x.bytes
}

// accept queues an Accepted message. done is false if it belongs into an Inbox, which is a queue itself.
func (x *backlogs) accept(env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, done bool) {
	m := x.m
	h, s, text := m.checkTopic(env, in)
	if s != codec.StatusOK {
		return m.countResult(env, s), text, true
	}
	if _, queues := h.(*Inbox); queues {
		return 0, "", false
	}
	item := newBacklogItem(env, in, m.enterHandler(in))
	if item.gate == nil {
		return m.countResult(env, codec.StatusClosing), "", true
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	switch x.addLocked(item) {
	case nil:
		return codec.StatusOK, "", true
	case ErrBusy:
		s, text = codec.StatusBusy, "busy: too many accepted messages are waiting to be handled"
	default:
		s = codec.StatusClosing
	}
	item.gate.Leave()
	return m.countResult(env, s), text, true
}

// handle handles a message whose turn has come, unless it has expired.
func (x *backlogs) handle(item *backlogItem) {
	m := x.m
	env := &item.env
	if env.Kind == codec.KindPush { // of this node itself, so no connection has counted it
		m.counters.addArrival(env)
	}
	if env.Extras.TTL > 0 {
		env.Extras.TTL -= time.Since(item.arrived)
		if env.Extras.TTL <= 0 {
			m.counters.of(env).expired.Add(1)
			m.quiet.Warn("accepted message was not handled in time", slog.String("peer", env.From), slog.String("topic", env.Topic))
			return
		}
	}
	if m.handedOff.offer(m.ctx, env, item.in) {
		return
	}
	s, text, _ := m.handle(m.ctx, env, item.in)
	m.reportUnawaited(env, s, text)
}

// The code below passes pushes and Accepted messages to a handler that queues them itself. Otherwise they wait for
// the handler one at a time for each sender.

// handoffs gives messages to takers, and counts those that they have.
type handoffs struct {
	m                *Messenger
	pushes, accepted wiring.HandoffCount
	prolonged        wiring.HandoffCount             // handled ones whose handlers have messages on their way to the mailbox
	byTopic          *wiring.KeyedQueue[senderTopic] // nil without parley.Config.OrderByTopic
}

type senderTopic struct{ from, topic string }

func (x *handoffs) init(m *Messenger) {
	x.m = m
	if m.cfg.wired().ByTopic {
		x.byTopic = wiring.NewKeyedQueue[senderTopic](m.budget, m.cfg.QueueBytes)
	}
}

func (x *handoffs) open() int { return x.pushes.Open() + x.accepted.Open() + x.prolonged.Open() }

// wait waits until all messages have their results or ctx ends.
func (x *handoffs) wait(ctx context.Context) {
	x.pushes.Wait(ctx)
	x.accepted.Wait(ctx)
	x.prolonged.Wait(ctx)
}

// errHandedOff is what the handler of a knownRoute returns for a push that a taker has.
var errHandedOff = errors.New("the result follows")

// takerFor returns the taker of the messages that h handles, or nil.
func (x *handoffs) takerFor(h Handler) wiring.Taker[Message] {
	if t, ok := h.(wiring.Taker[Message]); ok {
		return t
	}
	if h != nil && x.byTopic != nil {
		return topicOrder{x.m, h}
	}
	return nil
}

// offer gives a push or an Accepted message to its taker, and reports whether it has one.
func (x *handoffs) offer(ctx context.Context, env *codec.Envelope, in *sp.Inbound) bool {
	if protocol.IsReserved(env.Topic) {
		// Reserved topics do not go to the Handler.
		return false
	}
	h, _ := find(x.m.handler, env.Topic)
	t := x.takerFor(h)
	if t == nil {
		return false
	}
	if in != nil {
		x.m.noteHandler()
	}
	var msg Message
	msg.fill(env, in)
	msg.Body = ownedBody(in, env.Body)
	x.give(ctx, t, msg)
	return true
}

// give passes msg to t, and counts its result when that comes.
func (x *handoffs) give(ctx context.Context, t wiring.Taker[Message], msg Message) {
	count := &x.pushes
	if msg.Kind != codec.KindPush {
		count = &x.accepted
	}
	count.Add()
	kind, from, topic := msg.Kind, msg.From, msg.Topic
	timing := &x.m.timings.handlers[kind]
	span := timing.Start(msg.ID.Seq())
	t.Take(ctx, msg, func(err error) {
		defer count.Remove()
		timing.Stop(span)
		x.countResult(&codec.Envelope{Kind: kind, From: from, Topic: topic}, err)
	})
}

func (x *handoffs) countResult(env *codec.Envelope, err error) {
	m := x.m
	s, text := codec.StatusOK, ""
	panicked, isPanic := err.(panicError)
	switch {
	case err == nil:
		// The message was handled.
	case err == ErrExpired:
		// Its TTL ended in the taker's queue. No status stands for that.
		m.counters.of(env).expired.Add(1)
		m.quiet.Warn("accepted message was not handled in time", slog.String("peer", env.From), slog.String("topic", env.Topic))
		return
	case isPanic:
		s, text = codec.StatusHandlerPanic, string(panicked)
	default:
		s, text = statusOf(m.ctx, env, err), errorText(err)
	}
	m.noteResult(env.Topic, s, err)
	m.reportUnawaited(env, m.countResult(env, s), text)
}

// topicOrder is the taker of a Go handler that has asked for order by topic.
type topicOrder struct {
	m       *Messenger
	handler Handler
}

// panicError is the result of a handler that has not returned. It has been logged.
type panicError string

func (e panicError) Error() string { return string(e) }

var errNotBegunAtClose = fmt.Errorf("%w: the Messenger was closed before the handler started", ErrBusy)

func (o topicOrder) Take(ctx context.Context, msg Message, done wiring.HandoffDone) {
	size := len(msg.Body) + headerBytes(msg.Headers)
	if !o.m.handedOff.byTopic.Add(ctx, senderTopic{msg.From, msg.Topic}, size, func() { o.handle(msg, done) }) {
		done(errNotBegunAtClose)
	}
}

func (o topicOrder) handle(msg Message, done wiring.HandoffDone) {
	m := o.m
	switch {
	case m.ctx.Err() != nil:
		done(errNotBegunAtClose)
		return
	case !msg.Expires.IsZero() && time.Now().After(msg.Expires):
		done(ErrExpired)
		return
	}
	var err error
	returned := false
	m.handling.Add(1)
	defer func() {
		if !returned {
			err = panicError(m.reportPanic(&codec.Envelope{From: msg.From, Topic: msg.Topic}, nil, recover()))
		}
		m.handling.Add(-1)
		done(err)
	}()
	_, err = o.handler.Handle(m.ctx, msg)
	returned = true
}
