package hub

import (
	"container/list"

	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/limit/overload"
)

// entryBytes is the memory of one place in a queue.
const entryBytes = 80

// maxOrders bounds queue.latest, since each sender adds to it.
const maxOrders = 4096

// laneKey names the messages that keep their order at a listener: one sender's pushes, its Accepted sends, or all
// broadcasts. Without a kind it stands for the messages that may run side by side.
type laneKey struct {
	kind, from string
	plain      bool // the senders are no nodes
}

func (k laneKey) isOrdered() bool { return k.kind != "" }

// queue has the messages that wait for one listener. A message waits in the queues of all listeners that
// could take it, and leaves them when one does.
type queue struct {
	lanes  map[laneKey]*list.List // of *message, the oldest first; none is empty
	len    int
	memory budget.Account
	rule   overload.Rule

	busy   map[laneKey]bool   // ordered lanes of which the listener has a message
	latest map[laneKey]uint64 // the number of the latest message that it got of each
}

// queueEntry is where a message waits.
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

// add puts m behind all older messages of its lane.
func (q *queue) add(m *message) *list.Element {
	lane := q.lanes[m.lane]
	if lane == nil {
		lane = list.New()
		q.lanes[m.lane] = lane
	}
	q.len++
	return insertInOrder(lane, m)
}

// insertInOrder is quick for the usual two: a new message, and one that was given back.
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

// next returns the message whose turn it is among those up to the number last, or nil. That is the oldest that
// may begin, but those of nodes go before plain ones.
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

// isNextInLane reports whether m may begin, as far as its lane is concerned.
func (q *queue) isNextInLane(m *message) bool {
	if lane := q.lanes[m.lane]; lane != nil && lane.Front().Value.(*message).number < m.number {
		return false
	}
	return !m.lane.isOrdered() || !q.busy[m.lane] && !q.hasOvertaken(m)
}

// hasOvertaken reports whether the listener has had a later message of m's lane. That can be so when another
// listener has given m back.
func (q *queue) hasOvertaken(m *message) bool {
	return m.lane.isOrdered() && q.latest[m.lane] > m.number
}

// begin records that the listener has m.
func (q *queue) begin(m *message) {
	if !m.lane.isOrdered() {
		return
	}
	if len(q.latest) >= maxOrders {
		clear(q.latest)
	}
	q.busy[m.lane], q.latest[m.lane] = true, m.number
}

// release lets the next message of a lane begin.
func (q *queue) release(key laneKey) {
	if key.isOrdered() {
		delete(q.busy, key)
	}
}

// count returns how many of the messages match.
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
