package hub

import (
	"container/list"
	"context"
	"errors"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/pubsub"
)

// Hub delivers an agent's messages to its listeners. All methods may be called concurrently.
//
// Each listener handles a sender's pushes, and each kind of its broadcasts, in order and one at a time. It serves these
// lanes in turn. Different listeners do not wait for each other. When a listener detaches, its unsent messages go to
// another listener. Messages already sent to the detached listener fail without a result, because it may have acted on
// them; window.go has the exception.
//
// The node is a member of its listeners' groups. A message to such a group goes only to the listeners that joined it.
// If none is free, the message is rejected instead of queued, because another member may be free.
type Hub struct {
	node   string
	mode   Print
	print  func(context.Context, api.Message) error
	proven bool // certificates prove the names of senders
	member Membership
	pubsub *pubsub.Topics
	groups []string

	// Code that changes a listener or a message must release mu by calling h.unlock.
	mu             sync.Mutex
	state          state
	isShuttingDown bool
	memory         *budget.Budget
	index          listenerIndex
	bySecret       map[string]*listener // listeners that can be resumed; see resume.go
	// orphans maps a job ID to the secret of a disconnected remote client that may still be running the job.
	orphans  map[string]string
	isolated map[string]*listener // by job ID, the listener that is reserved for the job; see isolation.go
	output   output
	held     []string // groups joined through Hold, once per call
	patterns []string // topic patterns of current and past listeners, most recent last

	arrivals    uint64         // counter for message.number
	assignments uint64         // counter for listener.lastAssigned
	waiting     list.List      // *message values that a change of listeners may reroute, oldest first
	touched     []*listener    // listeners changed since mu was locked
	settled     *message       // list of settled messages whose senders Hub.unlock will notify
	queueSpace  await.Notifier // notified when a blocked push may have queue space
	lost        int            // acknowledged messages that were dropped since Drain

	copyMemory budget.Account    // memory held by unconfirmed copies
	shown      map[string]*shown // listeners that have seen a stored message, by retryKey

	// State of the fast path.
	offered api.Message  // reused to avoid an allocation per message
	batch   *flush.Batch // the batch passed to Hub.unlock, while that method runs
	remote  addrText
	swept   []*listener // listeners that may have fast-path messages; a sweep is scheduled while this is not empty

	subscribers sync.Map // *subscriber by listenerID

	draining context.Context // cancelled by Drain
	drain    context.CancelFunc
}

type state uint8

const (
	running  state = iota
	stopping       // after Drain
	closed
)

var ErrStopping = errors.New("the node is shutting down")

type Config struct {
	Node   string                                   // this node's name, used in advice to senders
	Mode   Print                                    // which messages go to Print
	Print  func(context.Context, api.Message) error // handles a message that has no listener
	Proven bool                                     // certificates prove the names of senders
	Groups []string                                 // groups that the agent itself joins
}

func New(cfg Config) *Hub {
	h := &Hub{
		node: cfg.Node, mode: cfg.Mode, print: cfg.Print, proven: cfg.Proven, groups: cfg.Groups,
		index: newListenerIndex(), bySecret: make(map[string]*listener), orphans: make(map[string]string), shown: make(map[string]*shown),
		isolated: make(map[string]*listener),
	}
	h.output.listener = newListener(api.ListenOptions{Answer: true}, nil)
	h.draining, h.drain = context.WithCancel(context.Background())
	return h
}

// Bind connects the hub to its node and joins Config.Groups. It is separate from New because the node needs the hub
// as its handler in order to start. No listener may attach before Bind.
func (h *Hub) Bind(member Membership, topics *pubsub.Topics, memory *budget.Budget) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.member, h.pubsub, h.memory = member, topics, memory
	h.copyMemory = memory.Account(0)
	return h.enterLocked(h.groups)
}

// touchLocked records that l has changed. It updates l.presence immediately, and leaves the dispatching of messages to
// Hub.unlock.
func (h *Hub) touchLocked(l *listener) {
	if now := l.computePresence(h.state); now != l.presence {
		l.presence, l.presenceChanged = now, true
	}
	if !l.isTouched {
		l.isTouched = true
		h.touched = append(h.touched, l)
	}
}

// unlock reroutes and dispatches the messages of the touched listeners, releases h.mu, and notifies the senders of
// settled messages. Fast-path replies are sent when b is flushed, or immediately if b is nil.
func (h *Hub) unlock(b *flush.Batch) {
	h.batch = b
	for i := 0; i < len(h.touched); i++ { // the slice may grow during the loop
		h.applyChangeLocked(h.touched[i])
	}
	h.batch = nil
	clear(h.touched)
	h.touched = h.touched[:0]
	m := h.settled
	h.settled = nil
	h.mu.Unlock()
	for m != nil {
		next := m.nextSettled // notifySender may recycle m
		m.notifySender(b)
		m = next
	}
}

func (h *Hub) applyChangeLocked(l *listener) {
	l.isTouched = false
	if l.process.reservedBy != nil {
		l.process.changed.Notify()
	}
	if l.presenceChanged || l.blocked > 0 {
		h.queueSpace.Notify()
	}
	if l.presenceChanged {
		l.presenceChanged = false
		h.applyPresenceChangeLocked(l)
	}
	h.dispatchLocked(l)
	l.resizePools()
	switch {
	case l == h.output.listener:
		h.startOutputLocked()
	case l.isFinished(), l.lost > 0, l.role == prints && len(l.unsent) > 0:
		l.signal()
	}
}

func (h *Hub) applyPresenceChangeLocked(l *listener) {
	if l.presence != serving {
		l.discardPools()
	}
	if l.presence == forgotten {
		h.index.remove(l)
	}
	h.watchAbsence(l)
	h.rerouteLocked(l.matches)
}

// ExpectShutdown records that the agent has been told to stop, which may be some time before Drain. A stored job whose
// command is killed from now on counts as interrupted.
func (h *Hub) ExpectShutdown() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.isShuttingDown = true
}

// Drain rejects further messages from outboxes, which will retry them, so that they do not delay the shutdown. From
// then on, no message waits for an absent listener.
func (h *Hub) Drain() {
	h.drain()
	h.mu.Lock()
	defer h.unlock(nil)
	h.state = max(h.state, stopping)
	for l := range h.index.all() {
		h.touchLocked(l)
	}
	h.rerouteLocked(func(m *message) bool { return m.Kind == api.KindOutbox })
}

// Lost returns how many acknowledged messages have been dropped since Drain because their listeners were absent or
// detached. It does not count messages that the hub still holds.
func (h *Hub) Lost() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lost
}

// Close detaches all listeners. Their unanswered messages fail.
func (h *Hub) Close() {
	h.mu.Lock()
	defer h.unlock(nil)
	h.state = closed
	for l := range h.index.all() {
		h.endLocked(l, ErrStopping)
		h.touchLocked(l) // endLocked skips a listener that has already detached
	}
	for _, l := range h.bySecret {
		h.releaseJobsLocked(l, ErrStopping)
	}
	h.endLocked(h.output.listener, ErrStopping)
	h.rerouteLocked(func(*message) bool { return true })
}
