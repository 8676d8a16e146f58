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
// Each listener gets a sender's pushes in order and one at a time, and likewise all broadcasts. Different
// listeners do not wait for each other. When a listener detaches, the messages that it has not been sent go to
// another. Those already sent to it end without a result, since it may have acted on them.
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

	// Whoever changes a listener or a message under mu releases it by unlock.
	mu             sync.Mutex
	state          state
	isShuttingDown bool // see ExpectShutdown
	memory         *budget.Budget
	roster         roster
	bySecret       map[string]*listener // those that can be resumed; see resume.go
	orphans        map[string]string    // by ID, the secret of the lost remote client that may still run a job
	isolated       map[string]*listener // by ID, the listener that is reserved for a job; see isolation.go
	output         output
	held           []string // groups of Hold, once for each holder
	patterns       []string // that listeners have had, the latest last

	arrivals    uint64         // numbers the messages
	assignments uint64         // numbers the assignments
	waiting     list.List      // of *message, the oldest first: those that a change of listeners may move
	touched     []*listener    // changed since mu was locked
	settled     *message       // those whose senders are still to be told, linked by nextSettled
	queueSpace  await.Notifier // notified when a push that waits for room may have got it
	lost        int            // acknowledged messages that were dropped since Drain

	copyMemory budget.Account    // of unconfirmed copies
	shown      map[string]*shown // by retryKey

	// Of the fast path.
	offered api.Message  // here so that it is not allocated each time
	batch   *flush.Batch // that of unlock, while it moves messages on
	remote  addrText
	swept   []*listener // that may have such messages; a sweep is due while there are any

	subscribers sync.Map // *subscriber by listenerID

	draining context.Context // ends with Drain
	drain    context.CancelFunc
}

// state is the part of its life that a Hub is in.
type state uint8

const (
	running  state = iota
	stopping       // after Drain
	closed
)

// ErrStopping rejects a message or a listener because the agent stops.
var ErrStopping = errors.New("the node is shutting down")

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
		roster: newRoster(), bySecret: make(map[string]*listener), orphans: make(map[string]string), shown: make(map[string]*shown),
		isolated: make(map[string]*listener),
	}
	h.output.listener = newListener(api.ListenOptions{Answer: true}, nil)
	h.draining, h.drain = context.WithCancel(context.Background())
	return h
}

// Bind gives the hub its node, which needs the hub as its handler to start. It enters Config.Groups.
// No listener attaches before.
func (h *Hub) Bind(member Membership, topics *pubsub.Topics, memory *budget.Budget) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.member, h.pubsub, h.memory = member, topics, memory
	h.copyMemory = memory.Account(0)
	return h.enterLocked(h.groups)
}

// touchLocked notes a change of l. Its presence is up to date at once, and unlock draws the consequences.
func (h *Hub) touchLocked(l *listener) {
	if now := l.judge(h.state); now != l.presence {
		l.presence, l.presenceChanged = now, true
	}
	if !l.isTouched {
		l.isTouched = true
		h.touched = append(h.touched, l)
	}
}

// unlock moves the messages of the touched listeners on, releases h.mu, and tells the senders of the settled
// messages. Replies on the fast path leave when b is flushed, or at once if it is nil.
func (h *Hub) unlock(b *flush.Batch) {
	h.batch = b
	for i := 0; i < len(h.touched); i++ { // follow may touch further ones
		h.applyChangeLocked(h.touched[i])
	}
	h.batch = nil
	clear(h.touched)
	h.touched = h.touched[:0]
	m := h.settled
	h.settled = nil
	h.mu.Unlock()
	for m != nil {
		next := m.nextSettled // notifySender may give m away
		m.notifySender(b)
		m = next
	}
}

// applyChangeLocked draws the consequences of a change of l.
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
	case l.isFinished():
		l.signal()
	}
}

// applyPresenceChangeLocked draws the consequences of a new presence of l.
func (h *Hub) applyPresenceChangeLocked(l *listener) {
	if l.presence != serving {
		l.discardPools()
	}
	if l.presence == forgotten {
		h.roster.remove(l)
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

// Drain rejects further messages of outboxes. Their senders keep them, so they need not delay the end of the agent.
// From then on no message waits for a listener that is away.
func (h *Hub) Drain() {
	h.drain()
	h.mu.Lock()
	defer h.unlock(nil)
	h.state = max(h.state, stopping)
	for l := range h.roster.all() {
		h.touchLocked(l)
	}
	h.rerouteLocked(func(m *message) bool { return m.Kind == api.KindOutbox })
}

// Lost returns how many acknowledged messages were dropped since Drain, because their listeners were away or went
// away. Those that the hub still has are not among them.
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
	for l := range h.roster.all() {
		h.endLocked(l, ErrStopping)
		h.touchLocked(l) // also one that had ended before
	}
	for _, l := range h.bySecret {
		h.releaseJobsLocked(l, ErrStopping)
	}
	h.endLocked(h.output.listener, ErrStopping)
	h.rerouteLocked(func(*message) bool { return true })
}
