package hub

import (
	"container/list"

	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/limit/overload"
)

const entryBytes = 80

// maxOrders bounds queue.latest, which grows with the number of senders.
const maxOrders = 4096

// A laneKey identifies a lane: a sequence of messages that a listener gets in order, one at a time. There are lanes
// for each sender's pushes, each sender's Accepted sends, and each kind of its broadcasts. A key without a kind
// identifies the unordered messages, which may run concurrently.
type laneKey struct {
	kind, from string
	plain      bool // the senders are not Parley nodes
	reliable   bool // for broadcasts
}

func (k laneKey) isOrdered() bool { return k.kind != "" }

// A queue holds the messages that wait for one listener. A message waits in the queues of all listeners that could take
// it, and is removed from all of them when one listener takes it.
type queue struct {
	lanes  map[laneKey]*list.List // non-empty lists of *message, oldest first
	len    int
	memory budget.Account
	rule   overload.Rule

	busy   map[laneKey]bool   // ordered lanes with a message in progress at the listener
	latest map[laneKey]uint64 // per lane, the number of the last message that the listener got
}

type queueEntry struct {
	at      *listener
	element *list.Element
}

func newQueue(memory *budget.Budget) queue {
	return queue{
		lanes: make(map[laneKey]*list.List), memory: memory.Account(queueBytes),
		busy: make(map[laneKey]bool), latest: make(map[laneKey]uint64),
	}
}

func (q *queue) add(m *message) *list.Element {
	lane := q.lanes[m.lane]
	if lane == nil {
		lane = list.New()
		q.lanes[m.lane] = lane
	}
	q.len++
	return insertInOrder(lane, m)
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
	lane.Remove(e)
	q.len--
	if lane.Len() == 0 {
		delete(q.lanes, key)
	}
}

// next returns the oldest message that may start and whose number is at most last, or nil. Messages from Parley nodes
// take priority over those from plain SP sockets.
func (q *queue) next(last uint64) (next *message) {
	for key, lane := range q.lanes {
		m := lane.Front().Value.(*message)
		switch {
		case q.busy[key], m.number > last:
		case next == nil, next.Plain && !m.Plain, next.Plain == m.Plain && m.number < next.number:
			next = m
		}
	}
	return next
}

func (q *queue) isNextInLane(m *message) bool {
	if lane := q.lanes[m.lane]; lane != nil && lane.Front().Value.(*message).number < m.number {
		return false
	}
	return !m.lane.isOrdered() || !q.busy[m.lane] && !q.hasOvertaken(m)
}

// hasOvertaken reports whether the listener has already received a later message in m's lane. This can happen when
// another listener returns m unhandled.
func (q *queue) hasOvertaken(m *message) bool {
	return m.lane.isOrdered() && q.latest[m.lane] > m.number
}

func (q *queue) begin(m *message) {
	if !m.lane.isOrdered() {
		return
	}
	if len(q.latest) >= maxOrders {
		clear(q.latest)
	}
	q.busy[m.lane], q.latest[m.lane] = true, m.number
}

func (q *queue) release(key laneKey) {
	if key.isOrdered() {
		delete(q.busy, key)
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
