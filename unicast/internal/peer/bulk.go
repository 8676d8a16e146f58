package peer

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast/internal/once"
	"github.com/parley-mesh/parley/unicast/internal/slots"
)

// TCP delivers a connection's bytes in order, so a small call waits for all that was written before it. Bulk
// therefore leaves the connection for calls: each class opens one of its own when it first has any.
const (
	largeCall = 16 << 10 // a call or reply above this is bulk
	SmallCall = 2 << 10  // calls above this are bulk when they add up to manyBytes
	manyBytes = 64 << 10

	noBulkTime = 5 * time.Second // after a failed dial, bulk shares the connection for calls
	bulkTrips  = 4               // of a call that opens a bulk connection: the peer's protocol, two for the dial, and its own
)

// bulkKind returns the kind of a class's bulk connection.
func bulkKind(class Class) Kind { return firstBulk + Kind(class) }

// IsBulk reports whether l is a bulk connection.
func (l *Link) IsBulk() bool { return l.kind >= firstBulk }

// NextNumber returns the sequence number for a call on l.
func (l *Link) NextNumber() uint64 {
	n := l.numbers.Add(1)
	if l.IsBulk() {
		// Any number of small calls may overtake this one, and would push it out of the receiver's window.
		return once.BulkSeq(uint8(l.kind-firstBulk), n)
	}
	return n
}

// WantsBulk reports whether a call of size bytes, which is about to take or has taken a slot, belongs on a bulk connection.
func (l *Link) WantsBulk(class Class, topic string, size int) bool {
	n := l.peer
	bulk := size > largeCall ||
		size > SmallCall && size*l.slots[class].Taken() > manyBytes ||
		n.largeReplies.Load()&topicBit(topic) != 0
	return bulk && l.HasSpare()
}

// BulkFor returns the class whose bulk connection should carry a call with that slot. False means none.
func (l *Link) BulkFor(slot *slots.Slot, class Class, topic string, size int) (Class, bool) {
	if slot.IsSpare() {
		return Lines, true // that class has no bulk of its own, and the format has room for no further one
	}
	return class, l.WantsBulk(class, topic, size)
}

// NoteReply remembers whether the replies to a topic are bulk. Its next call then takes the bulk connection,
// since a reply returns the way that its call came.
func (l *Link) NoteReply(topic string, size int) {
	if size > largeCall {
		l.peer.largeReplies.Or(topicBit(topic))
	} else if l.IsBulk() {
		// The replies have become small, so the topic may return to the connection for calls.
		l.peer.largeReplies.And(^topicBit(topic))
	}
}

// topicBit is a quick hash. Topics that share one only take the other connection more often than they need.
func topicBit(topic string) uint64 { return 1 << (ending(topic) % 64) }

// Bulk returns the open bulk connection of a class to the instance at the end of l, the link for calls. Its
// Release must follow. The result is nil if there can be none: the peer's release has none, this node is near
// Config.MaxConnections, the dial has failed, or ctx has no time for one.
func (l *Link) Bulk(ctx context.Context, class Class) *Link {
	p, n, kind := l.pool, l.peer, bulkKind(class)
	bulk := p.Enter(kind, n.name)
	if bulk == nil {
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < bulkTrips*l.Progress().RoundTrip {
			// The dial would use up the call's time.
			return nil
		}
		if level, _ := l.Protocol(ctx); level < protocol.LevelLinks || !l.MayGetBulk(class) {
			return nil
		}
		bulk, _ = p.Connect(ctx, kind, n.name, NextDial)
	}
	switch {
	case bulk == nil && ctx.Err() == nil:
		// The dial has failed. Further calls do not each wait for another one.
		p.mu.Lock()
		defer p.mu.Unlock()
		n.noBulkUntil = time.Now().Add(noBulkTime)
	case bulk != nil && bulk.Endpoint != l.Endpoint: // the node has just restarted, perhaps as another release
		bulk.Release()
		return nil
	}
	return bulk
}

// OpenBulk is Bulk without a dial.
func (l *Link) OpenBulk(class Class) *Link {
	bulk := l.pool.Enter(bulkKind(class), l.peer.name)
	if bulk != nil && bulk.Endpoint != l.Endpoint {
		// One of the two links leads to an endpoint that the node has given up.
		bulk.Release()
		return nil
	}
	return bulk
}

// AwaitBulk waits until the peer of l has acknowledged the bytes that are queued now on the bulk connection
// of a class, but for the last spare ones. It also returns when that connection or ctx ends.
func (l *Link) AwaitBulk(ctx context.Context, class Class, spare int) {
	bulk := l.pool.Enter(bulkKind(class), l.peer.name)
	if bulk == nil {
		return
	}
	defer bulk.Release()
	progress := bulk.Progress()
	enough := progress.Acknowledged + uint64(max(progress.Pending-spare, 0))
	backoff := await.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}
	for progress.Acknowledged < enough && progress.Pending > spare && !isDone(bulk.Conn) && backoff.Sleep(ctx) {
		progress = bulk.Progress()
	}
}

// MayGetBulk reports whether this node has, or may try to make, a bulk connection of a class to the peer of l.
func (l *Link) MayGetBulk(class Class) bool {
	p, n := l.pool, l.peer
	p.mu.RLock()
	defer p.mu.RUnlock()
	return n.current[bulkKind(class)] != nil || p.hasSpareConnectionLocked() && time.Now().After(n.noBulkUntil)
}

// hasSpareConnectionLocked reports whether a further connection would leave the last quarter to peers that have none.
// p.mu is held.
func (p *Pool) hasSpareConnectionLocked() bool { return 4*(p.used+1) <= 3*p.MaxConnections }
