package broadcast

import (
	"bytes"
	"time"
)

// This file implements the Broadcaster's part of the cluster's state exchanges (push/pull). recent.go defines the
// format.

func (b *Broadcaster) state() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	return b.recent.filledFrom(&b.recentDirect, now).encode(now)
}

// digest returns a hash of the recent gossiped messages. Nodes that have the same messages have the same digest.
func (b *Broadcaster) digest() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.recent.prune(time.Now())
	return b.recent.digest
}

// merge delivers the new messages in another node's state. It also relays them by gossip, because many nodes may lack
// them after a partition. It does not gossip messages whose sender sends to this node directly.
//
// If fresh is set, this is the node's first exchange, so the messages predate its join and are only marked as seen.
// Messages older than this Broadcaster are also skipped, because an earlier Broadcaster may have delivered them.
func (b *Broadcaster) merge(state []byte, fresh bool) {
	records, err := parseState(state, b.identity != nil)
	if err != nil {
		b.reportInvalid("push/pull state", "", err)
		return
	}
	for _, r := range records {
		l, _ := parseGossip(r.payload, b.identity != nil) // cannot fail, because parseState has validated it
		if b.mayBeForgotten(&l.env) {
			continue // after a burst, a state can contain messages whose IDs were already evicted
		}
		if fresh || b.predatesOpen(r.age) {
			b.skip(&l)
			continue
		}
		by := route{isCatchUp: true}
		if origin := l.env.ID.Instance(); b.carriers.has(origin) {
			by.carrier = origin
		}
		isNew, err := b.process(&l, bytes.Clone(r.payload), r.age, by) // clone, or the payload would keep all of state alive
		if err != nil {
			b.reportInvalid("push/pull state", l.env.From, err)
		}
		if isNew {
			b.count(&b.stats.CaughtUp, 1)
		}
	}
}

func (b *Broadcaster) predatesOpen(age time.Duration) bool { return time.Since(b.opened) < age }

func (b *Broadcaster) skip(l *signedEnvelope) {
	b.mu.Lock()
	_, seen := b.seen.get(keyOf(&l.env))
	b.mu.Unlock()
	if seen || b.verifyGossip(l) != nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, seen := b.seen.get(keyOf(&l.env)); !seen {
		b.seen.put(keyOf(&l.env), route{})
		b.count(&b.stats.Skipped, 1)
	}
}
