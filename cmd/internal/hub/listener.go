package hub

import (
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/unicast"
)

// Bounds on unconfirmed copies. A listener beyond them misses messages and is told how many.
const (
	queueBytes  = 8 << 20  // of one listener
	queuesBytes = 64 << 20 // of all listeners; a shared body counts once
	copyBytes   = 512      // charged for each copy beside its body
)

// listener is the Hub's side of an attached listener. The Hub's mutex guards it.
type listener struct {
	session string
	opts    api.ListenOptions
	activity
	seq      uint64
	queue    []*delivery          // not delivered yet
	given    map[uint64]*delivery // delivered, not answered
	jobs     map[*pool]int        // how many of queue and given hold a slot of each pool
	bytes    int                  // of queue and given
	cancels  []api.Record         // for given messages whose senders gave up
	taken    int                  // messages that count toward opts.Limit
	lost     int                  // copies missed since the last RecordLagged
	stalled  bool                 // a push has waited for it in vain, and it has confirmed nothing since
	draining bool
	gone     bool
	wake     chan struct{} // has an element when there may be a new record
}

// delivery is one message for one listener. It has done or copies, or is on the fast way.
type delivery struct {
	to     *listener
	seq    uint64
	msg    api.Message
	done   chan result // for an answering listener; buffered
	copies *copies     // for a printing or watching listener
	pool   *pool       // of which a group's message holds a slot

	pending *unicast.Pending // on the fast way, until its sender is answered; msg then has no body
}

func (d *delivery) size() int { return len(d.msg.Body) + copyBytes }

// copies tracks one message at the printing and watching listeners, which share its body.
type copies struct {
	id        string
	size      int         // of the body
	total     *int        // Hub.queued
	offered   []*listener // that hold a copy or have confirmed it
	held      int         // unanswered copies
	pending   int         // of these, at printing listeners
	confirmed bool        // by a printing listener
	err       error       // why a printing listener did not confirm
}

func (c *copies) add(l *listener) {
	c.offered = append(c.offered, l)
	*c.total += copyBytes
	c.held++
	if c.held == 1 {
		*c.total += c.size
	}
	if !l.opts.Watch {
		c.pending++
	}
}

func (c *copies) finish(l *listener, r result) {
	*c.total -= copyBytes
	c.held--
	if c.held == 0 {
		*c.total -= c.size
	}
	if l.opts.Watch {
		return
	}
	c.pending--
	if r.attempted && r.err == nil {
		c.confirmed = true
		return
	}
	c.offered = slices.DeleteFunc(c.offered, func(other *listener) bool { return other == l })
	if r.attempted {
		c.err = r.err
	}
}

func newListener(session string, opts api.ListenOptions) *listener {
	opts.Slots = max(opts.Slots, 1)
	opts.Answer = opts.Answer && !opts.Watch
	if len(opts.Topics) == 0 {
		opts.Topics = []string{"*"}
	}
	return &listener{session: session, opts: opts, activity: newActivity(opts), jobs: make(map[*pool]int), given: make(map[uint64]*delivery), wake: make(chan struct{}, 1)}
}

// accepting reports whether the listener accepts further messages.
func (l *listener) accepting() bool {
	return !l.draining && (l.opts.Limit <= 0 || l.taken < l.opts.Limit)
}

// wants reports whether the listener accepts a message of topic.
func (l *listener) wants(topic string) bool {
	return l.accepting() && !l.command.Down && matchAny(l.opts.Topics, topic)
}

// load returns the number of unanswered messages.
func (l *listener) load() int { return len(l.queue) + len(l.given) }

// finished reports whether the listener has answered its last message.
func (l *listener) finished() bool { return !l.accepting() && l.load() == 0 }

// isFull reports whether the listener's own queue has no room for a copy with a body of that size.
func (l *listener) isFull(size int) bool { return l.bytes > 0 && l.bytes+size+copyBytes > queueBytes }

// offer queues a copy of m unless the listener is too far behind.
// When the queues of all listeners are full, one unconfirmed copy is too far.
func (l *listener) offer(m api.Message, c *copies, full bool) {
	d := &delivery{to: l, msg: m, copies: c}
	if l.bytes > 0 && full || l.isFull(len(m.Body)) {
		l.lost++
		l.signal()
		if !l.opts.Watch {
			c.err = errLagging
		}
		return
	}
	c.add(l)
	l.push(d)
}

func (l *listener) push(d *delivery) {
	l.number(d)
	l.queue = append(l.queue, d)
	l.signal()
}

// number makes d the listener's next message.
func (l *listener) number(d *delivery) {
	l.seq++
	l.taken++
	d.seq = l.seq
	l.bytes += d.size()
}

// pop removes and returns the listener's next record.
func (l *listener) pop() (rec api.Record, ok bool) {
	if len(l.cancels) > 0 {
		rec = l.cancels[0]
		l.cancels = l.cancels[1:]
		return rec, true
	}
	if l.lost > 0 {
		rec.Type, rec.Lost = api.RecordLagged, l.lost
		l.lost = 0
		return rec, true
	}
	if len(l.queue) == 0 {
		return rec, false
	}
	d := l.queue[0]
	l.queue[0] = nil
	l.queue = l.queue[1:]
	l.given[d.seq] = d
	msg := d.msg
	return api.Record{Type: api.RecordMessage, Seq: d.seq, Message: &msg}, true
}

// answer finishes the delivered message d.
func (l *listener) answer(d *delivery, r result) {
	delete(l.given, d.seq)
	l.stalled = false
	if !r.attempted {
		l.taken--
	}
	l.finish(d, r)
}

func (l *listener) finish(d *delivery, r result) {
	l.bytes -= d.size()
	l.leavePool(d)
	switch {
	case d.copies != nil:
		d.copies.finish(l, r)
	case d.done != nil:
		d.done <- r
	case d.pending != nil:
		finishPending(d.takePending(), d.msg.Topic, r, nil)
	}
	if l.finished() {
		l.signal()
	}
}

// leavePool records that the mailbox frees the slot of d.
func (l *listener) leavePool(d *delivery) {
	if d.pool == nil {
		return
	}
	l.jobs[d.pool]--
	if l.jobs[d.pool] == 0 {
		delete(l.jobs, d.pool)
	}
	d.pool = nil
}

// cancel withdraws d, whose sender gave up, and reports whether the listener has it. It then keeps
// its slot until it is answered. A reason tells the listener to stop the work at once.
func (l *listener) cancel(d *delivery, reason string) (given bool) {
	l.leavePool(d)
	if i := slices.Index(l.queue, d); i >= 0 {
		l.queue = slices.Delete(l.queue, i, i+1)
		l.taken--
		l.finish(d, result{})
		return false
	}
	l.cancels = append(l.cancels, api.Record{Type: api.RecordCancel, Seq: d.seq, Reason: reason})
	l.signal()
	return true
}

// drain makes the listener accept no further messages.
func (l *listener) drain() {
	l.draining = true
	l.signal()
}

// abandon fails the delivered messages with err and gives the queued ones back.
func (l *listener) abandon(err error) {
	l.gone = true
	for _, d := range l.given {
		l.finish(d, result{err: err, attempted: true})
	}
	for _, d := range l.queue {
		l.finish(d, result{})
	}
	l.queue, l.cancels = nil, nil
	clear(l.given)
	l.signal()
}

func (l *listener) signal() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}
