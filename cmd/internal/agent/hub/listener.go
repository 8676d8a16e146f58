package hub

import (
	"crypto/rand"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/budget"
)

// Bounds on memory.
const (
	queueBytes   = 8 << 20  // of one listener: its waiting pushes and broadcasts, or its unconfirmed copies
	copiesBytes  = 64 << 20 // of the copies of all listeners; a shared body counts once
	messageBytes = 512      // charged for each message or copy beside its body
)

// role says what a listener does with messages.
type role uint8

const (
	answers role = iota // it handles them, in turns with the others of this role
	prints              // it gets copies, which count where the topic has no handler
	watches             // it gets copies, which never count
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

// listener is the Hub's side of a listener. The Hub's mutex guards it.
type listener struct {
	listenerID string
	number     uint64 // counts the listeners of the Hub
	opts       api.ListenOptions
	role       role
	activity
	resumption
	process    *process
	hasCrashed bool // its client disconnected without draining or canceling it

	// judge makes the presence from the activity and these three.
	presence presence
	taken    int       // messages that count toward opts.Limit
	drain    *drain    // nil until it asks for no further messages
	endedAt  time.Time // when it detached
	absence  *time.Timer

	waiting      queue
	blocked      int    // senders that wait for room here
	lastAssigned uint64 // Hub.assignments at its latest message
	pools        []*pool

	seq        uint64
	unsent     []*delivery          // that its client has not been sent yet
	given      map[uint64]*delivery // sent, not answered
	abandoned  map[string]*delivery // by lineage, the stored jobs in given that were told to stop
	bytes      int                  // of unsent and given
	answered   uint64               // deliveries, ever
	isStalled  bool                 // a push has waited for it in vain, and it has confirmed nothing since
	isYielding bool                 // Listen has taken an event that may not be at the Sink yet
	overdue    overdueTimer
	notes      []api.ListenerEvent // about given messages: cancels, and the jobs that were handed over
	lost       int                 // messages missed since the last ListenerLagged
	wake       chan struct{}       // has an element when there may be a new event

	isTouched, presenceChanged bool // see Hub.touchLocked
	isSwept                    bool // it is in Hub.swept
}

// drain is a listener's request for no further messages.
type drain struct {
	last uint64 // the number of the last queued message that it still takes
}

func newListener(opts api.ListenOptions, memory *budget.Budget) *listener {
	if len(opts.Topics) == 0 {
		opts.Topics = []string{"*"}
	}
	return &listener{
		listenerID: rand.Text(), opts: opts, role: roleOf(opts), activity: newActivity(opts),
		waiting: newQueue(memory), given: make(map[uint64]*delivery), wake: make(chan struct{}, 1),
		process: new(process), abandoned: make(map[string]*delivery),
	}
}

// matches reports whether l has the topic of m.
func (l *listener) matches(m *message) bool { return matchAny(l.opts.Topics, m.Topic) }

// getsCopies reports whether l prints or watches new messages.
func (l *listener) getsCopies() bool { return l.role != answers && l.presence == serving }

// load returns the number of unanswered messages.
func (l *listener) load() int { return len(l.unsent) + len(l.given) }

func (l *listener) hasSlot() bool { return l.load() < l.capacity() }

// stuckSince returns since when all slots of l are held by work that was told to stop and goes on, or zero.
// Its client may still answer pings, but it gets no more messages than a frozen one.
func (l *listener) stuckSince() (since time.Time) {
	if l.hasSlot() {
		return time.Time{}
	}
	for _, d := range l.given {
		if d.stuckAt.IsZero() {
			return time.Time{}
		}
		if d.stuckAt.After(since) {
			since = d.stuckAt
		}
	}
	return since
}

// isFull reports whether the listener has no room for a copy of m.
func (l *listener) isFull(m *message) bool {
	return l.bytes > 0 && l.bytes+len(m.Body)+messageBytes > queueBytes
}

// isFinished reports whether the listener has answered its last message.
func (l *listener) isFinished() bool {
	if l.presence != spent && l.presence != draining || l.load() > 0 {
		return false
	}
	last, takes := l.takesUpTo()
	return !takes || l.waiting.next(last) == nil
}

// enter makes d the listener's next message.
func (l *listener) enter(d *delivery) {
	l.seq++
	l.taken++
	d.seq = l.seq
	l.bytes += d.size()
}

// pop removes and returns the listener's next event.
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
	if len(l.unsent) == 0 {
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
