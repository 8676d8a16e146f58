package fanout

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/limit/lru"
	"github.com/parley-mesh/parley/internal/limit/slots"
	"github.com/parley-mesh/parley/internal/wiring"
)

const (
	maxAudiences = 256
	maxSeparate  = 32 // topics of one audience
	maxOverdue   = 4096
	paceGain     = 32 // number of answers over which a receiver's pace is averaged
	slowFactor   = 2  // a receiver that needs this many times as long as the median one is not awaited
	overtakeGap  = 10 // a call has its own queue if one that was sent 1/overtakeGap of its timeout later is answered first
)

// A Limit bounds the calls in flight that every receiver must confirm. Under overload, the other calls wait on the
// sender and are shed there, before any receiver has them. If the receivers shed instead, each would drop different
// calls, and none would succeed.
//
// The limit follows the delay of the slowest receiver; see package slots. It ignores receivers that are hung or much
// slower than the others, because they must not delay the rest. The zero value is ready to use, and is safe for
// concurrent use.
type Limit struct {
	// OnRefusal, if set, is called with each error of Admit, and the name of the receiver that limits the calls.
	OnRefusal func(slowest, topic string, err error)

	mu        sync.Mutex // also guards the receivers and the calls
	audiences lru.Map[string, *audience]
	overdue   lru.Map[string, *receiver] // by name, the receivers at which a call has timed out
}

type audience struct {
	slots     slots.Pool
	receivers lru.Map[string, *receiver]
	size      int    // the most nodes that a call has had
	slowest   string // the receiver that the latest call has awaited last

	// separate has the topics for which a receiver has shown a queue of its own. They are limited separately, or that
	// receiver's answers on other topics would hide that it is hung or slow on this one.
	separate lru.Map[string, *audience]
}

func newAudience() *audience {
	a := new(audience)
	a.slots.Config = slots.Config{Calls: math.MaxInt32, Elastic: true} // only the delay limits the calls
	return a
}

// separateTopic gives topic its own limit, which awaits node only once it has answered.
func (a *audience) separateTopic(topic, node string) {
	if _, ok := a.separate.Peek(topic); !ok {
		own := newAudience()
		own.receivers.Put(node, &receiver{isHung: true}, a.size)
		a.separate.Put(topic, own, maxSeparate)
	}
}

type receiver struct {
	pace    time.Duration // the time that it needs for each call, excluding its queue; 0 if unknown
	answers int           // in the average of pace
	isHung  bool          // it has stopped answering, and no backlog explains that

	answeredAt  time.Time
	latestSent  time.Time // the latest time at which an answered call was sent
	latestTopic string    // of that call
	overdueAt   time.Time // when a call has last timed out
	overdueSent time.Time // when that call was sent
}

// A Call is a message that a Limit has admitted.
type Call struct {
	limit    *Limit
	audience *audience
	topic    string
	slot     slots.Slot
	sent     time.Time
	deadline time.Time
	ahead    int // calls that were in flight when this one was admitted

	nodes     []string
	receivers []callee // in the order of nodes
	awaited   int      // the slot is released when no awaited receiver is left
}

type callee struct {
	*receiver
	isAwaited, isFinished bool
}

// Admit waits until a call to nodes, which must be sorted, may start. Calls to audiences with different names do not
// affect each other. If ctx has no deadline, the call is shed unless it can finish within timeout.
//
// An error matches wiring.ErrBusy, and overload.ErrShed or the cause of ctx. Otherwise, the caller must call Release.
func (l *Limit) Admit(ctx context.Context, audience, topic string, nodes []string, timeout time.Duration) (*Call, error) {
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline {
		var cancel context.CancelFunc
		deadline = time.Now().Add(timeout)
		ctx, cancel = context.WithDeadline(ctx, deadline)
		defer cancel()
	}
	a := l.audience(audience, topic)
	slot, err := a.slots.Take(ctx, slots.Need{Topic: topic, Deadline: deadline}, nil)
	if err != nil {
		return nil, l.refuse(a, topic, err)
	}
	slot.Sent = time.Now()
	c := &Call{limit: l, audience: a, topic: topic, slot: slot, sent: slot.Sent, deadline: deadline, ahead: a.slots.Taken() - 1, nodes: nodes, receivers: make([]callee, len(nodes))}
	c.chooseAwaited()
	return c, nil
}

func (l *Limit) refuse(a *audience, topic string, cause error) error {
	l.mu.Lock()
	slowest := a.slowest
	l.mu.Unlock()
	err := fmt.Errorf("%w: sent to no node, because %s is at capacity: %w", wiring.ErrBusy, slowest, cause)
	if l.OnRefusal != nil {
		l.OnRefusal(slowest, topic, err)
	}
	return err
}

func (l *Limit) audience(name, topic string) *audience {
	l.mu.Lock()
	defer l.mu.Unlock()
	a, ok := l.audiences.Get(name, maxAudiences)
	if !ok {
		a = newAudience()
		l.audiences.Put(name, a, maxAudiences)
	}
	if own, ok := a.separate.Get(topic, maxSeparate); ok {
		return own
	}
	return a
}

func (c *Call) chooseAwaited() {
	c.limit.mu.Lock()
	defer c.limit.mu.Unlock()
	c.audience.size = max(c.audience.size, len(c.nodes))
	paces := make([]time.Duration, 0, DefaultParallel)
	for i, node := range c.nodes {
		r, ok := c.audience.receivers.Get(node, c.audience.size)
		if !ok {
			r = new(receiver)
			c.audience.receivers.Put(node, r, c.audience.size)
		}
		c.receivers[i].receiver = r
		if r.pace > 0 && !r.isHung {
			paces = append(paces, r.pace)
		}
	}
	slices.Sort(paces)
	for i, r := range c.receivers {
		if len(paces) == 0 || !r.isHung && r.pace <= slowFactor*paces[(len(paces)-1)/2] {
			c.receivers[i].isAwaited = true
			c.awaited++
		}
	}
}

// Finish records that the call to node is over. isAnswered reports whether its handler has returned in time. Only
// the first result for a node counts. Report results in order of arrival, or a backlog looks like a handler whose time
// varies.
func (c *Call) Finish(node string, isAnswered bool) {
	i, ok := slices.BinarySearch(c.nodes, node)
	if !ok {
		return
	}
	c.limit.mu.Lock()
	defer c.limit.mu.Unlock()
	r, now := c.receivers[i], time.Now()
	if r.isFinished {
		return
	}
	c.receivers[i].isFinished = true
	isOvertaken := r.latestTopic != c.topic && r.latestSent.Sub(c.sent) > c.deadline.Sub(c.sent)/overtakeGap
	if isOvertaken && r.isAwaited {
		c.audience.separateTopic(c.topic, node)
	}
	if isAnswered {
		if c.sent.After(r.latestSent) {
			r.latestSent, r.latestTopic = c.sent, c.topic
		}
		// After a timeout, the interval since the last answer includes work that was wasted.
		if r.overdueAt.Before(r.answeredAt) || r.pace == 0 {
			r.measure(c.sent, now)
		}
		r.answeredAt, r.isHung = now, false
		c.slot.IsAnswered = true
	} else if !now.Before(c.deadline) && !isOvertaken { // a rejection or a cancellation says nothing about the delay
		c.noteTimeoutLocked(node, r)
	}
	if !r.isAwaited {
		return
	}
	c.awaited--
	if c.awaited > 0 {
		return
	}
	c.audience.slowest = node
	if c.slot.IsBacklogged {
		c.slot.IsAnswered = false
	} else if c.slot.IsAnswered && !isAnswered {
		c.slot.Sent = time.Time{} // only a failed receiver has kept the call waiting
	}
	c.slot.Release()
}

func (c *Call) noteTimeoutLocked(node string, r callee) {
	r.overdueAt, r.overdueSent = time.Now(), c.sent
	c.limit.overdue.Put(node, r.receiver, maxOverdue)
	if time.Duration(c.ahead)*r.pace > c.deadline.Sub(c.sent)*3/4 {
		c.slot.IsBacklogged = c.slot.IsBacklogged || r.isAwaited && !r.isHung
	} else if r.answeredAt.Before(c.sent) {
		r.isHung = true
	}
}

// NoteLateAnswer records that node has handled a call after its timeout. A receiver that does not skip expired calls
// would otherwise look hung while it works through them.
func (l *Limit) NoteLateAnswer(node string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r, ok := l.overdue.Peek(node); ok {
		now := time.Now()
		r.measure(r.overdueSent, now)
		r.answeredAt, r.isHung = now, false
	}
}

func (r *receiver) measure(sent, now time.Time) {
	took := max(min(now.Sub(sent), now.Sub(r.answeredAt)), 1)
	r.answers = min(r.answers+1, paceGain)
	r.pace += (took - r.pace) / time.Duration(r.answers)
}

// Release ends the call, even if some nodes have not finished.
func (c *Call) Release() {
	c.limit.mu.Lock()
	defer c.limit.mu.Unlock()
	c.slot.Sent = time.Time{}
	c.slot.Release()
}
