package outbox

// unqueuedCount counts the messages of one receiver that are outside its queue.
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

// countDelayed changes the number of delayed jobs for node by delta.
func (c *change) countDelayed(node string, delta int64) {
	c.delayed += uint64(delta)
	c.unqueued.add(node, unqueuedCount{delayed: delta})
}

// countDead changes the number of dead letters for node by delta.
func (c *change) countDead(node string, delta int64) {
	c.dead += uint64(delta)
	c.unqueued.add(node, unqueuedCount{dead: delta})
}
