package broadcast

import (
	"bytes"
	"time"
)

// This file is the Broadcaster's part of the cluster's state exchanges (push/pull). recent.go has the format.

// state returns the recent messages that this node offers to another.
func (b *Broadcaster) state() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	return b.recent.filledFrom(&b.recentDirect, now).encode(now)
}

// digest is equal at the nodes whose states have the same gossiped messages.
func (b *Broadcaster) digest() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.recent.prune(time.Now())
	return b.recent.digest
}

// merge delivers the new messages in another node's state. They count as gossip, because after a partition many nodes
// may lack them, unless their origin sends to this node directly.
//
// Messages from before this node joined (fresh marks its first exchange) are only marked as seen. So are those from
// before this Broadcaster was opened, which an earlier Broadcaster of the node may have delivered.
func (b *Broadcaster) merge(state []byte, fresh bool) {
	records, err := parseState(state, b.identity != nil)
	if err != nil {
		b.reportInvalid("push/pull state", "", err)
		return
	}
	for _, r := range records {
		l, _ := parseGossip(r.payload, b.identity != nil) // parseState has checked it
		if b.mayBeForgotten(&l.env) {
			continue // after a flood, a state can outlast the memory of IDs
		}
		if fresh || b.predatesOpen(r.age) {
			b.skip(&l)
			continue
		}
		by := route{isCatchUp: true}
		if origin := l.env.ID.Instance(); b.carriers.has(origin) {
			by.carrier = origin
		}
		isNew, err := b.process(&l, bytes.Clone(r.payload), r.age, by) // a slice would keep all of state in memory
		if err != nil {
			b.reportInvalid("push/pull state", l.env.From, err)
		}
		if isNew {
			b.count(&b.stats.CaughtUp, 1)
		}
	}
}

// predatesOpen reports whether a message of that age was sent before this Broadcaster was opened.
func (b *Broadcaster) predatesOpen(age time.Duration) bool { return time.Since(b.opened) < age }

// skip marks a message as seen without delivering it.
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
