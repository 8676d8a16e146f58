package trust

import (
	"context"
	"sync"
)

// largeAnswer is the size beyond which an answer needs its sender's turn.
const largeAnswer = 256 << 10

// turns bounds the memory of the answers that a node reads: one large one of each member at a time, and one of all
// nodes that it cannot recognize yet, whose name is "".
type turns struct {
	taken sync.Map // by name, a channel that is closed when the turn ends
}

// take waits for the turn of a name, and keeps it until ctx ends. It reports false if that comes first.
func (t *turns) take(ctx context.Context, name string) bool {
	own := make(chan struct{})
	for {
		other, busy := t.taken.LoadOrStore(name, own)
		if !busy {
			break
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return false
		}
	}
	context.AfterFunc(ctx, func() {
		t.taken.Delete(name)
		close(own)
	})
	return true
}

// limitAnswers makes a call wait for its peer's turn before it reads a large answer.
func (k *Manager) limitAnswers(c *greetingClient) {
	takeTurn := sync.OnceValue(func() bool {
		name, _ := k.member(k.store.State(), c.peer)
		return k.turns.take(c.ctx, name)
	})
	c.reserve = func(size int) bool { return size <= largeAnswer || takeTurn() }
}
