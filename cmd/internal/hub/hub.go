package hub

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/shell"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/timeout"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// Hub delivers an agent's messages to its listeners. The first of these that exists
// for a message's topic decides what the sender is told:
//
//  1. Answering listeners take turns. One of them gets the message, and its answer is the result.
//  2. Printing listeners each get a copy. The first confirmation means that the message is handled.
//  3. The agent prints the message itself, if its [Print] mode allows that.
//
// Otherwise the message is rejected with unicast.ErrNoListener. Only an answering listener
// handles a request. Watching listeners get copies and never decide.
//
// A message waits while all slots of the answering listeners are in use. The oldest gets a free slot,
// but those of nodes go before plain messages, which have the empty topic. When a listener detaches,
// its queued messages go to another listener. Those already delivered to it end without a result,
// since it may have acted on them.
//
// The node is a member of the groups of its listeners. A message to such a group goes only to
// the listeners that entered it. It is rejected where it would wait, since another member may be free.
type Hub struct {
	node   string
	mode   Print
	print  func(context.Context, api.Message) error
	proven bool // certificates prove the names of senders
	member Membership
	pubsub *pubsub.Topics
	groups []string // that the agent itself has entered

	mu        sync.Mutex
	listeners []*listener   // in the order of their turns
	queued    int           // bytes of unconfirmed copies
	changed   chan struct{} // closed when a listener attaches, answers or detaches; nil while nothing waits
	closed    bool
	line      []*waiter          // messages that wait for a slot, the oldest first
	waiting   map[string]int     // how many of them are of nodes, by topic
	retried   map[string]*copies // of each sender's outbox message that is not handled yet
	patterns  []string           // that listeners have had, the latest last
	pools     []*pool
	reserved  [][]string // patterns of each configured handler; none means all

	// Of the fast way.
	offered api.Message // here so that it is not allocated each time
	remote  addrText
	sweeps  bool // a sweep is due

	subscribers sync.Map // *subscriber by session

	draining context.Context // ends with Drain
	drain    context.CancelFunc
}

// confirmTime is how long a message of an outbox waits for a printing listener before its outbox
// is told to try again. The listener keeps its copy.
const confirmTime = 10 * time.Second

// stopTime is how long a cancelled job of an outbox waits for its command to end, so that its next
// attempt does not run beside it. A command is killed sooner.
const stopTime = shell.KillAfter + time.Second

// maxRetried bounds Hub.retried: a sender may never come back.
const maxRetried = 1024

var (
	errListenerGone = fmt.Errorf("%w: the listener went away before it answered the message, and may have acted on it", unicast.ErrNoResult)
	errUnconfirmed  = errors.New("a listener has the message and has not confirmed it yet")
	errLagging      = fmt.Errorf("%w: the listeners of the topic are too far behind", unicast.ErrBusy)
)

// ErrStopping rejects a message or a listener because the agent stops.
var ErrStopping = errors.New("the node is stopping")

// ErrNotBegun rejects a message whose time ended before a listener was free.
var ErrNotBegun = fmt.Errorf("%w: no listener was free in time", unicast.ErrBusy)

// Config describes a Hub.
type Config struct {
	Node   string                                   // the name of this node, for advice to senders
	Mode   Print                                    // which messages go to Print
	Print  func(context.Context, api.Message) error // handles a message that has no listener
	Proven bool                                     // certificates prove the names of senders
	Groups []string                                 // that the agent itself is in
}

// New returns a Hub without listeners.
func New(cfg Config) *Hub {
	h := &Hub{
		node: cfg.Node, mode: cfg.Mode, print: cfg.Print, proven: cfg.Proven, groups: cfg.Groups,
		waiting: make(map[string]int), retried: make(map[string]*copies),
	}
	h.draining, h.drain = context.WithCancel(context.Background())
	return h
}

// Bind gives the hub its node, which needs the hub as its handler to start. It enters Config.Groups.
// No listener attaches before.
func (h *Hub) Bind(member Membership, topics *pubsub.Topics) error {
	h.member, h.pubsub = member, topics
	return h.enter(h.groups)
}

// Handle delivers a send, a request or a push.
func (h *Hub) Handle(ctx context.Context, m unicast.Message) ([]byte, error) {
	msg := api.Message{
		Time: time.Now(), Kind: kindName(m.Kind), ID: m.ID.String(), From: m.From, Proven: m.Proven,
		Topic: m.Topic, Body: m.Body, Headers: m.Headers, Plain: m.Plain, Group: m.Group,
	}
	if m.Remote != nil {
		msg.Remote = m.Remote.String()
	}
	r := h.deliver(ctx, msg)
	return r.reply, r.err
}

// HandleBroadcast delivers a broadcast.
func (h *Hub) HandleBroadcast(ctx context.Context, m broadcast.Message) error {
	return h.deliver(ctx, api.Message{
		Time: time.Now(), Kind: api.KindBroadcast, ID: m.ID.String(), From: m.From, Proven: m.Proven, Topic: m.Topic, Body: m.Body, Headers: m.Headers,
	}).err
}

// HandleOutbox delivers a message of an outbox. Listeners work outside the transaction,
// so they may see a message twice; the repeat has the same ID.
//
// Only the failure of an answering listener counts as an attempt, unless it says "not now".
// Every other error matches outbox.ErrNotNow, and the message waits in the sender's outbox.
func (h *Hub) HandleOutbox(ctx context.Context, _ *outbox.Tx, m outbox.Message) error {
	msg := api.Message{
		Time: time.Now(), Kind: api.KindOutbox, ID: m.ID, From: m.From, Proven: h.proven, Topic: m.Topic, Body: m.Body, Headers: m.Headers, Group: m.Group,
	}
	r := result{err: ErrStopping}
	if h.draining.Err() == nil {
		r = h.deliver(ctx, msg)
	}
	switch {
	case r.err == nil:
		h.mu.Lock()
		delete(h.retried, retryKey(msg))
		h.mu.Unlock()
	case errors.Is(r.err, outbox.ErrNotNow):
	case !r.attempted || errors.Is(r.err, ErrStopping) && m.Group == "": // the sender to a group must know that it ran
		return fmt.Errorf("%w: %w", outbox.ErrNotNow, r.err)
	}
	return r.err
}

// retryKey returns m's key in Hub.retried. An outbox has one message under way to a node, and several to a group.
func retryKey(m api.Message) string {
	if m.Group == "" {
		return m.From
	}
	return m.From + " " + m.ID
}

func kindName(k codec.Kind) string {
	switch k {
	case codec.KindPush:
		return api.KindPush
	case codec.KindRequest:
		return api.KindRequest
	}
	return api.KindSend
}

// result is what became of a message.
type result struct {
	reply     []byte
	err       error
	attempted bool // an answering listener had the message
}

func (h *Hub) deliver(ctx context.Context, m api.Message) result {
	// A reliable broadcast has a deadline, one by gossip has none.
	_, limited := ctx.Deadline()
	oneWay := m.Kind == api.KindPush || m.Kind == api.KindBroadcast && !limited
	h.mu.Lock()
	r, decided := h.askListeners(ctx, m, oneWay)
	prints := !decided && h.prints(m.Kind, m.Group, m.Topic)
	h.mu.Unlock()
	if prints {
		return result{err: h.print(ctx, m)}
	}
	return r
}

// askListeners offers m to the listeners. If none of them decides, the result says why.
func (h *Hub) askListeners(ctx context.Context, m api.Message, oneWay bool) (r result, decided bool) {
	if m.Kind == api.KindPush {
		h.awaitCopyRoom(ctx, &m)
	}
	c, fresh := h.offerCopies(m)
	for {
		d, err := h.awaitSlot(ctx, m)
		if err != nil {
			return result{err: err}, true
		}
		if d == nil {
			recovering := h.awaitRecovery(ctx, m)
			if recovering {
				continue
			}
			break
		}
		r := h.awaitAnswer(ctx, d)
		if why, ok := errors.AsType[notStartedError](r.err); ok {
			return result{err: why.rejection(m.Topic)}, true
		}
		switch {
		case r.attempted:
			return r, true
		case ctx.Err() != nil:
			return result{err: notBegun(ctx, m)}, true
		}
	}
	if m.Kind == api.KindRequest {
		return result{err: h.noListener(m.Kind, m.Group, m.Topic)}, false
	}
	if m.Kind == api.KindOutbox {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, confirmTime, errUnconfirmed)
		defer cancel()
	}
	for c.pending > 0 && !c.confirmed {
		switch {
		case oneWay: // a stopped listener must not hold up the next message
			return result{}, true
		case !fresh: // a retry does not wait for a stopped listener again
			return result{err: errUnconfirmed}, true
		}
		if err := h.awaitChange(ctx); err != nil {
			return result{err: err}, true
		}
	}
	switch {
	case c.confirmed:
		return result{}, true
	case c.err != nil:
		return result{err: c.err}, false
	}
	return result{err: h.noListener(m.Kind, m.Group, m.Topic)}, false
}

// offerCopies queues m for the printing and watching listeners, and reports whether a printing
// listener got a new copy. When an outbox retries a message, no listener gets it twice.
func (h *Hub) offerCopies(m api.Message) (c *copies, fresh bool) {
	c = &copies{id: m.ID, size: len(m.Body), total: &h.queued}
	if m.Kind == api.KindOutbox {
		if earlier := h.retried[retryKey(m)]; earlier != nil && earlier.id == m.ID {
			c, earlier.err = earlier, nil
			c.offered = slices.DeleteFunc(c.offered, func(l *listener) bool { return l.gone })
		} else if len(h.retried) >= maxRetried {
			clear(h.retried) // at worst a listener gets a second copy
		}
		h.retried[retryKey(m)] = c
	}
	if c.confirmed {
		return c, false
	}
	pending, full := c.pending, h.queued+c.size > queuesBytes
	for _, l := range h.listeners {
		if !l.opts.Answer && l.wants(m.Topic) && h.serves(l, m.Group) && !slices.Contains(c.offered, l) {
			l.offer(m, c, full)
		}
	}
	return c, c.pending > pending
}

// awaitSlot queues m for an answering listener as soon as one has a free slot.
// It returns nil, nil when the topic has no answering listener.
func (h *Hub) awaitSlot(ctx context.Context, m api.Message) (*delivery, error) {
	d, busy := h.assign(m)
	if busy && canGoElsewhere(ctx, m) {
		return nil, errNoSlot
	}
	if busy {
		defer timeout.Pause(ctx)() // it counts as waiting, not as running
		return h.awaitTurn(ctx, m)
	}
	if h.closed {
		return nil, ErrStopping
	}
	return d, nil
}

// canGoElsewhere reports whether the sender of m would give it to another member of its group.
// A push or an accepted message, which has no deadline, is acknowledged already.
func canGoElsewhere(ctx context.Context, m api.Message) bool {
	_, awaited := ctx.Deadline()
	return m.Group != "" && (m.Kind == api.KindOutbox || awaited && m.Kind != api.KindPush)
}

// notBegun rejects m, whose time ended before an answering listener had it. A retry with the same
// idempotency key is then handled. An outbox retries in any case.
func notBegun(ctx context.Context, m api.Message) error {
	if m.Kind == api.KindOutbox {
		return context.Cause(ctx)
	}
	return fmt.Errorf("%w: %w", ErrNotBegun, context.Cause(ctx))
}

// assign queues m for the answering listener whose turn it is. busy means that the topic has
// answering listeners and none has a free slot.
func (h *Hub) assign(m api.Message) (d *delivery, busy bool) {
	l, busy := h.nextFree(&m)
	if l == nil {
		return nil, busy
	}
	d = &delivery{to: l, msg: m, done: make(chan result, 1), pool: h.poolOf(&m)}
	l.push(d)
	h.occupy(d)
	return d, false
}

// nextFree returns the answering listener whose turn it is to get m. See assign for busy.
func (h *Hub) nextFree(m *api.Message) (_ *listener, busy bool) {
	for _, l := range h.listeners {
		if !l.opts.Answer || !l.wants(m.Topic) || !h.serves(l, m.Group) {
			continue
		}
		if l.load() < l.slots && !(m.Plain && h.nodeWaitsFor(l)) {
			return l, false
		}
		busy = true
	}
	return nil, busy
}

// occupy records that d holds a slot of its listener, whose turn is then the last.
func (h *Hub) occupy(d *delivery) {
	l := d.to
	if d.pool != nil {
		l.jobs[d.pool]++
	}
	h.resizePools()
	i := slices.Index(h.listeners, l)
	h.listeners = append(slices.Delete(h.listeners, i, i+1), l)
}

// nodeWaitsFor reports whether a node's message waits for a slot that l could provide.
func (h *Hub) nodeWaitsFor(l *listener) bool {
	for topic := range h.waiting {
		if l.wants(topic) {
			return true
		}
	}
	return false
}

// awaitAnswer releases h.mu until d has a result, ctx ends, or the answer is overdue.
func (h *Hub) awaitAnswer(ctx context.Context, d *delivery) result {
	ctx, cancel := d.to.limitAnswer(ctx)
	defer cancel()
	h.mu.Unlock()
	select {
	case r := <-d.done:
		h.mu.Lock()
		return r
	case <-ctx.Done():
	}
	h.mu.Lock()
	if len(d.done) > 0 {
		return <-d.done
	}
	if d.msg.Kind != api.KindOutbox {
		given := d.to.cancel(d, "")
		h.notify()
		return result{err: context.Cause(ctx), attempted: given}
	}
	given := d.to.cancel(d, context.Cause(ctx).Error())
	h.notify()
	h.mu.Unlock()
	defer h.mu.Lock()
	select {
	case r := <-d.done:
		if r.err == nil && r.attempted { // it had finished, and must not run again
			return r
		}
		given = r.attempted
	case <-time.After(stopTime):
	}
	return result{err: context.Cause(ctx), attempted: given}
}

// awaitChange releases h.mu until the next notify or the end of ctx.
func (h *Hub) awaitChange(ctx context.Context) error {
	if h.changed == nil {
		h.changed = make(chan struct{})
	}
	changed := h.changed
	h.mu.Unlock()
	defer h.mu.Lock()
	select {
	case <-changed:
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// notify follows each change of the listeners. It may change their order.
func (h *Hub) notify() {
	h.serveLine()
	h.resizePools()
	if h.changed != nil {
		close(h.changed)
		h.changed = nil
	}
}

// Drain rejects further messages of outboxes. Their senders keep them, so they need not delay the end of the agent.
func (h *Hub) Drain() {
	h.drain()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.notify()
}

// Close detaches all listeners. Their unanswered messages fail.
func (h *Hub) Close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	for _, l := range h.listeners {
		l.abandon(ErrStopping)
	}
	h.listeners = nil
	h.notify()
}
