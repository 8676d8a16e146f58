package hub

import (
	"crypto/rand"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/budget"
)

const (
	queueBytes   = 8 << 20  // per listener, for its queued pushes and broadcasts or its unconfirmed copies
	copiesBytes  = 64 << 20 // for the copies of all listeners; a shared body counts once
	messageBytes = 512      // overhead charged per message or copy, in addition to its body
)

type role uint8

const (
	answers role = iota // handles messages, in rotation with the other answering listeners
	prints              // gets copies; its confirmation settles a message if the topic has no handler
	watches             // gets copies, and never affects the result
)

func roleOf(opts api.ListenOptions) role {
	switch {
	case opts.Watch:
		return watches
	case opts.Answer:
		return answers
	}
	return prints
}

// listener is the Hub's state for one listener. The Hub's mutex guards it.
type listener struct {
	listenerID string
	number     uint64 // increases in the order of attachment
	opts       api.ListenOptions
	role       role
	hasTopics  bool // the client has specified opts.Topics
	activity
	resumption
	windows
	process    *process
	hasCrashed bool // its client disconnected without draining or canceling it

	// presence is cached from computePresence, which depends on activity, taken, drain and endedAt.
	presence presence
	taken    int       // messages that count toward opts.Limit
	drain    *drain    // nil until the client asks to drain
	endedAt  time.Time // when it detached
	absence  *time.Timer

	waiting      queue
	blocked      int    // number of senders waiting for space in its queue
	lastAssigned uint64 // value of Hub.assignments when it last got a message
	pools        []*pool

	seq        uint64
	unsent     []*delivery          // not yet sent to the client
	given      map[uint64]*delivery // sent, not answered
	abandoned  map[string]*delivery // stored jobs in given that were told to stop, by message.lineage
	bytes      int                  // size of unsent and given
	answered   uint64               // total number of finished deliveries
	isStalled  bool                 // pushes do not wait for this listener; see Hub.awaitProgressLocked
	isYielding bool                 // Listen has popped an event that may not have reached the Sink yet
	overdue    overdueTimer
	notes      []api.ListenerEvent // unsent cancellation and resume events
	lost       int                 // messages missed since the last ListenerLagged
	wake       chan struct{}       // signalled when there may be a new event

	isTouched, presenceChanged bool // pending work for Hub.unlock; set by Hub.touchLocked
	isSwept                    bool // listed in Hub.swept
}

// A drain is a listener's request to receive no new messages.
type drain struct {
	last uint64 // the highest message.number that the listener still accepts from its queue
}

func newListener(opts api.ListenOptions, memory *budget.Budget) *listener {
	hasTopics := len(opts.Topics) > 0
	if !hasTopics {
		opts.Topics = []string{"*"}
	}
	return &listener{
		listenerID: rand.Text(), opts: opts, role: roleOf(opts), hasTopics: hasTopics, activity: newActivity(opts),
		waiting: newQueue(memory), given: make(map[uint64]*delivery), wake: make(chan struct{}, 1),
		process: new(process), abandoned: make(map[string]*delivery), started: make(map[laneKey][]*delivery),
	}
}

func (l *listener) matches(m *message) bool { return matchAny(l.opts.Topics, m.Topic) }

func (l *listener) getsCopies() bool { return l.role != answers && l.presence == serving }

// load returns the number of slots in use.
func (l *listener) load() int { return len(l.unsent) + len(l.given) - l.followers }

func (l *listener) hasSlot() bool { return l.load() < l.capacity() }

// stuckSince returns the time since which all slots of l have been held by cancelled work that has not stopped, or
// zero. Such a client may still answer pings, but like a frozen one it gets no messages.
func (l *listener) stuckSince() (since time.Time) {
	stuck := 0
	for _, d := range l.given {
		if !d.stuckAt.IsZero() {
			stuck++
		}
		if d.stuckAt.After(since) {
			since = d.stuckAt
		}
	}
	if stuck < l.capacity() {
		return time.Time{}
	}
	return since
}

func (l *listener) isFull(m *message) bool {
	limit := queueBytes
	if m.lane.reliable {
		limit *= 2 // a flood of other messages must not keep it out
	}
	return l.bytes > 0 && l.bytes+len(m.Body)+messageBytes > limit
}

func (l *listener) isFinished() bool {
	if l.presence != spent && l.presence != draining || l.load() > 0 {
		return false
	}
	last, takes := l.takesUpTo()
	return !takes || !l.waiting.hasUpTo(last)
}

func (l *listener) enter(d *delivery) {
	l.seq++
	l.taken++
	d.seq = l.seq
	l.bytes += d.size()
}

func (l *listener) pop() (ev api.ListenerEvent, ok bool) {
	if len(l.notes) > 0 {
		ev = l.notes[0]
		l.notes = l.notes[1:]
		return ev, true
	}
	if l.lost > 0 {
		ev.Type, ev.Lost = api.ListenerLagged, l.lost
		l.lost = 0
		return ev, true
	}
	if len(l.unsent) == 0 || l.holdsBack(l.unsent[0].msg) {
		return ev, false
	}
	d := l.unsent[0]
	l.unsent[0] = nil
	l.unsent = l.unsent[1:]
	l.given[d.seq] = d
	return d.event(), true
}

func (l *listener) signal() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}
