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
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// totalBacklogFactor limits the combined backlogs of all senders, as a multiple of Config.QueueBytes.
const totalBacklogFactor = 4

// backlogs queues the messages whose senders do not wait for the handler: Accepted messages, or this node's pushes to
// itself. Each sender with queued messages has one goroutine, which passes them to the handler in order.
type backlogs struct {
	m *Messenger

	mu              sync.Mutex
	senders         map[string]*backlog
	messages, bytes int
	shrunk          await.Notifier
}

type backlog struct {
	waiting []backlogItem
	bytes   int
}

type backlogItem struct {
	env     wirefmt.Envelope
	in      *sp.Inbound // without the body; nil for a message from this node
	gate    *wait.Gate  // entered for this message, so that Shutdown waits for it
	arrived time.Time
}

// newBacklogItem returns an item that owns the body of env, so that it can outlive the call that delivered it.
func newBacklogItem(env *wirefmt.Envelope, in *sp.Inbound, gate *wait.Gate) backlogItem {
	item := backlogItem{env: *env, gate: gate, arrived: time.Now()}
	item.env.Body = ownedBody(in, env.Body)
	if in != nil {
		item.in = &sp.Inbound{Remote: in.Remote, Peer: in.Peer}
	}
	return item
}

func (item *backlogItem) size() int {
	return len(item.env.Body) + headerBytes(item.env.Headers) + wirefmt.EnvelopeOverhead
}

// addLocked queues item, or fails with ErrClosed or ErrBusy. An empty backlog accepts a message of any size. The
// caller holds mu.
func (x *backlogs) addLocked(item backlogItem) error {
	from, size, limit := item.env.From, item.size(), x.m.cfg.QueueBytes
	b := x.senders[from]
	if x.m.ctx.Err() != nil {
		return ErrClosed
	}
	allFull := x.bytes > 0 && (x.bytes+size-1)/totalBacklogFactor >= limit // divide, because multiplying could overflow
	senderFull := b != nil && b.bytes > 0 && b.bytes+size > limit
	if allFull || senderFull {
		return ErrBusy
	}
	if b == nil {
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

// work handles the backlog of a sender until it is empty. If a handler calls runtime.Goexit, a new goroutine takes
// over.
func (x *backlogs) work(from string) {
	item, more := x.next(from)
	defer func() {
		if !more {
			// This is a normal return, not runtime.Goexit.
			return
		}
		item.gate.Leave()
		if !x.m.tasks.Start(func() { x.work(from) }) {
			x.work(from) // safe inline, because no handler runs after Close
		}
	}()
	kind, lost, size := item.env.Kind, 0, 0
	for ; more; item, more = x.next(from) {
		if x.m.ctx.Err() == nil {
			x.handle(&item)
		} else {
			lost, size = lost+1, size+item.size()
		}
		item.gate.Leave()
	}
	switch m := x.m; {
	case lost == 0:
	case kind == codec.KindPush:
		// These are this node's pushes to itself, so count them in the sender's statistics.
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

// accept queues an Accepted message, or rejects it. It does neither, and returns done == false, if the handler is an
// Inbox, which has its own queue.
func (x *backlogs) accept(env *wirefmt.Envelope, in *sp.Inbound) (s wirefmt.Status, text string, done bool) {
	m := x.m
	h, s, text := m.checkTopic(env, in)
	if s != wirefmt.StatusOK {
		return m.countResult(env, s), text, true
	}
	if _, queues := h.(*Inbox); queues {
		return 0, "", false
	}
	item := newBacklogItem(env, in, m.enterHandler(in))
	if item.gate == nil {
		return m.countResult(env, wirefmt.StatusClosing), "", true
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	switch x.addLocked(item) {
	case nil:
		return wirefmt.StatusOK, "", true
	case ErrBusy:
		s, text = wirefmt.StatusBusy, "busy: too many accepted messages are waiting to be handled"
	default:
		s = wirefmt.StatusClosing
	}
	item.gate.Leave()
	return m.countResult(env, s), text, true
}

func (x *backlogs) handle(item *backlogItem) {
	m := x.m
	env := &item.env
	if env.Kind == codec.KindPush { // a push to this node itself was not counted on arrival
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

// handoffs passes pushes and Accepted messages to takers, and counts those that are still outstanding. A taker
// (wiring.Taker) is a handler that queues messages itself and reports each result later. Without a taker, each
// sender's messages are handled one at a time.
type handoffs struct {
	m                *Messenger
	pushes, accepted wiring.HandoffCount
	prolonged        wiring.HandoffCount             // operations that delay the shutdown; see Messenger.prolong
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

func (x *handoffs) wait(ctx context.Context) {
	x.pushes.Wait(ctx)
	x.accepted.Wait(ctx)
	x.prolonged.Wait(ctx)
}

// errHandedOff is returned by the handler of a knownRoute for a push that was passed to a taker.
var errHandedOff = errors.New("the result follows")

func (x *handoffs) takerFor(h Handler) wiring.Taker[Message] {
	if t, ok := h.(wiring.Taker[Message]); ok {
		return t
	}
	if h != nil && x.byTopic != nil {
		return topicOrder{x.m, h}
	}
	return nil
}

// offer passes a push or an Accepted message to its taker, and reports whether there is one.
func (x *handoffs) offer(ctx context.Context, env *wirefmt.Envelope, in *sp.Inbound) bool {
	if protocol.IsReserved(env.Topic) {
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
	x.m.fill(&msg, env, in)
	msg.Body = ownedBody(in, env.Body)
	x.give(ctx, t, msg)
	return true
}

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
		x.countResult(&wirefmt.Envelope{Kind: kind, From: from, Topic: topic}, err)
	})
}

func (x *handoffs) countResult(env *wirefmt.Envelope, err error) {
	m := x.m
	s, text := wirefmt.StatusOK, ""
	panicked, isPanic := err.(panicError)
	switch {
	case err == nil:
	case err == ErrExpired:
		// The TTL expired in the taker's queue. No reply status represents this, so count it separately.
		m.counters.of(env).expired.Add(1)
		m.quiet.Warn("accepted message was not handled in time", slog.String("peer", env.From), slog.String("topic", env.Topic))
		return
	case isPanic:
		s, text = wirefmt.StatusHandlerPanic, string(panicked)
	default:
		s, text = statusOf(m.ctx, env, err), errorText(err)
	}
	m.noteResult(env.Topic, s, err)
	m.reportUnawaited(env, m.countResult(env, s), text)
}

// topicOrder is the taker that implements parley.Config.OrderByTopic for a Go handler.
type topicOrder struct {
	m       *Messenger
	handler Handler
}

// panicError is the result of a handler that panicked or called runtime.Goexit. The panic has already been logged.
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
			err = panicError(m.reportPanic(&wirefmt.Envelope{From: msg.From, Topic: msg.Topic}, nil, recover()))
		}
		m.handling.Add(-1)
		done(err)
	}()
	_, err = o.handler.Handle(m.ctx, msg)
	returned = true
}
