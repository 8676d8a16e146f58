package hub

import (
	"container/list"

	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/limit/overload"
)

const entryBytes = 80

// maxOrders bounds queue.latest, which grows with the number of senders.
const maxOrders = 4096

// A laneKey identifies a lane: a sequence of messages that a listener handles in order, one at a time. Each sender has
// lanes for its pushes, its Accepted sends, and each kind of its broadcasts. A key without a kind identifies the
// unordered messages, which may run concurrently.
type laneKey struct {
	kind, from string
	plain      bool // the senders are not Parley nodes
	reliable   bool // for broadcasts
}

func (k laneKey) isOrdered() bool { return k.kind != "" }

// A queue holds the messages that wait for one listener. A message waits in the queues of all listeners that could take
// it, and is removed from all of them when one listener takes it.
type queue struct {
	lanes  map[laneKey]*lane // none is empty
	len    int
	memory budget.Account
	rule   overload.Rule

	latest map[laneKey]uint64 // per lane, the number of the last message that the listener got
}

type lane struct {
	list.List // of *message, oldest first
	bytes     int
	servedAt  uint64 // value of Hub.arrivals when its last turn ended
}

func (l *lane) first() *message { return l.Front().Value.(*message) }

// turn is the lane's position among the lanes that wait for a listener. The lowest goes first.
func (l *lane) turn() uint64 { return max(l.first().number, l.servedAt) }

type queueEntry struct {
	at      *listener
	element *list.Element
}

func newQueue(memory *budget.Budget) queue {
	return queue{lanes: make(map[laneKey]*lane), memory: memory.Account(queueBytes), latest: make(map[laneKey]uint64)}
}

func (q *queue) add(m *message) *list.Element {
	l := q.lanes[m.lane]
	if l == nil {
		l = new(lane)
		q.lanes[m.lane] = l
	}
	q.len++
	l.bytes += m.cost(1)
	return insertInOrder(&l.List, m)
}

// insertInOrder inserts m by number. It takes constant time in the two common cases: a new message, and one that a
// listener has returned.
func insertInOrder(messages *list.List, m *message) *list.Element {
	if first := messages.Front(); first == nil || m.number < first.Value.(*message).number {
		return messages.PushFront(m)
	}
	before := messages.Back()
	for before.Value.(*message).number > m.number {
		before = before.Prev()
	}
	return messages.InsertAfter(m, before)
}

func (q *queue) remove(key laneKey, e *list.Element) {
	lane := q.lanes[key]
	lane.bytes -= lane.Remove(e).(*message).cost(1)
	q.len--
	if lane.Len() == 0 {
		delete(q.lanes, key)
	}
}

// nextQueued returns the message whose turn it is, among those that may start and whose number is at most last, or nil.
// Messages from Parley nodes take priority over those from plain SP sockets.
func (l *listener) nextQueued(last uint64) (next *message) {
	var turn uint64
	for _, lane := range l.waiting.lanes {
		m := lane.first()
		switch {
		case m.number > last, !l.isLaneOpen(m):
		case next == nil, next.Plain && !m.Plain, next.Plain == m.Plain && lane.turn() < turn:
			next, turn = m, lane.turn()
		}
	}
	return next
}

func (q *queue) hasUpTo(last uint64) bool {
	for _, lane := range q.lanes {
		if lane.first().number <= last {
			return true
		}
	}
	return false
}

// takesNow reports whether l can take m without passing a message that should go first.
func (l *listener) takesNow(m *message) bool {
	if lane := l.waiting.lanes[m.lane]; lane != nil && lane.first().number < m.number {
		return false
	}
	hasSlot := l.hasSlot() || l.holdsSlotFor(m) && l.waiting.len == 0
	return hasSlot && l.isLaneOpen(m) && !l.waiting.hasOvertaken(m)
}

// hasOvertaken reports whether the listener has already received a later message in m's lane. This can happen when
// another listener returns m unhandled.
func (q *queue) hasOvertaken(m *message) bool {
	return m.lane.isOrdered() && q.latest[m.lane] > m.number
}

// rewind lets m, which the listener has returned along with all later messages of its lane, wait in q again.
func (q *queue) rewind(m *message) {
	if q.hasOvertaken(m) {
		q.latest[m.lane] = m.number
	}
}

func (q *queue) count(match func(*message) bool) (n int) {
	for _, lane := range q.lanes {
		for e := lane.Front(); e != nil; e = e.Next() {
			if match(e.Value.(*message)) {
				n++
			}
		}
	}
	return n
}
