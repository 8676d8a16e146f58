package outbox

import "github.com/parley-mesh/parley/outbox/internal/store"

type unqueuedCount struct{ delayed, dead int64 }

// unqueuedCounts is keyed by receiver, and has no zero entries. It lets monitoring avoid a scan of the file.
type unqueuedCounts map[string]unqueuedCount

func (u *unqueuedCounts) add(node string, delta unqueuedCount) {
	if *u == nil {
		*u = make(unqueuedCounts)
	}
	n := (*u)[node]
	n.delayed += delta.delayed
	n.dead += delta.dead
	if n == (unqueuedCount{}) {
		delete(*u, node)
	} else {
		(*u)[node] = n
	}
}

// countDelayed adds the record of a delayed job to the totals if sign is 1, and subtracts it if sign is -1.
func (c *change) countDelayed(node string, record []byte, sign int64) {
	size := sign * store.Cost(len(record))
	c.delayed += uint64(sign)
	c.used += size
	c.unqueued.add(node, unqueuedCount{delayed: sign})
	c.shares.add(delayedShare, node, size)
}

func (c *change) countDead(node string, delta int64) {
	c.dead += uint64(delta)
	c.unqueued.add(node, unqueuedCount{dead: delta})
}

// countDeadBytes adds a value of bucketDeadLetters to the totals if sign is 1, and subtracts it if sign is -1. It omits
// the fixed header, so that a letter without a text counts as much as its message did.
func (c *change) countDeadBytes(node string, letter []byte, sign int64) {
	size := sign * store.Cost(max(len(letter)-deadLetterHeader, 0))
	c.deadSize += size
	c.shares.add(deadShare, node, size)
}
