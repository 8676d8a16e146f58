package share

import "github.com/parley-mesh/parley/cluster/internal/wire"

// lane queues one state's batches in a link. spreader.mu guards it.
//
// A new value replaces a queued one for the same key in place. The value therefore never arrives after the batch that
// carries its sequence number, and a key that changes constantly is not postponed forever.
type lane struct {
	state     string
	waiting   []*batch // oldest first
	latest    map[route]*batch
	positions map[routedKey]position

	sending *batch   // the partially sent batch
	rest    [][]byte // unsent part of its encoding
}

// route identifies the batches among which changes can be coalesced.
type route struct{ origin, span uint64 }

type routedKey struct {
	route
	key string
}

type position struct {
	batch *batch
	index int
}

func newLane(state string) *lane {
	return &lane{state: state, latest: make(map[route]*batch), positions: make(map[routedKey]position)}
}

func (n *lane) isEmpty() bool { return n.sending == nil && len(n.waiting) == 0 }

// enqueueLocked requires p.mu.
func (p *spreader) enqueueLocked(n *lane, b *batch, span uint64) {
	r := route{b.origin, span}
	tail := n.latest[r]
	if tail == nil || !tail.canContinueWith(b) {
		tail = p.emptyCopyLocked(b, span)
		n.waiting = append(n.waiting, tail)
		n.latest[r] = tail
	}
	tail.numbers.To = b.numbers.To
	for _, c := range b.changes {
		if !c.hasKey {
			p.putLocked(tail, c)
			continue
		}
		key := routedKey{r, c.key}
		if at, ok := n.positions[key]; ok && at.batch.changes[at.index].rank < c.rank {
			// An older value for the key is still queued, and need not be sent.
			p.replaceLocked(at.batch, at.index, c)
			continue
		}
		n.positions[key] = position{tail, len(tail.changes)}
		p.putLocked(tail, c)
	}
}

func (b *batch) canContinueWith(next *batch) bool {
	return b.numbers.To == next.numbers.From && !b.isFull() && len(b.changes)+len(next.changes) <= wire.MaxChanges
}

func (n *lane) dequeue() *batch {
	b := n.waiting[0]
	n.waiting[0] = nil
	n.waiting = n.waiting[1:]
	r := route{b.origin, b.span}
	if n.latest[r] == b {
		delete(n.latest, r)
	}
	for _, c := range b.changes {
		if key := (routedKey{r, c.key}); c.hasKey && n.positions[key].batch == b {
			delete(n.positions, key)
		}
	}
	return b
}

// nextPart returns up to size bytes from a non-empty lane. If the part is the last of its batch, it also returns that
// batch.
func (n *lane) nextPart(size int) (part wire.Part, completed *batch) {
	if n.sending == nil {
		n.sending = n.dequeue()
		n.rest = n.sending.onWire().Encode()
	}
	part.State = n.state
	for len(n.rest) > 0 && len(part.Bytes) < size {
		count := min(len(n.rest[0]), size-len(part.Bytes))
		part.Bytes = append(part.Bytes, n.rest[0][:count]...)
		n.rest[0] = n.rest[0][count:]
		if len(n.rest[0]) == 0 {
			n.rest = n.rest[1:]
		}
	}
	part.More = len(n.rest) > 0
	if !part.More {
		completed = n.sending
		n.sending, n.rest = nil, nil
	}
	return part, completed
}
