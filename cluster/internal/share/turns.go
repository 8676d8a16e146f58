package share

import (
	"context"
	"sync"
)

// maxFetches bounds the fetches from one peer. Each state has a connection of its own for that, and a joiner with
// hundreds of states would use up the handshakes that the peer allows, also those of other nodes.
const maxFetches = 16

// turns lets the fetches from each peer wait for each other.
type turns struct {
	mu     sync.Mutex
	queues map[uint64]*queue // by instance
}

// queue has the fetches from one peer, until none is left or a dial fails.
type queue struct {
	slots  chan struct{}
	users  int // guarded by turns.mu
	failed context.Context
	fail   context.CancelCauseFunc
}

// take waits for a turn at a peer. The caller ends it with the error of its dial, if that has failed. The fetches that
// wait then fail likewise, so a peer that is out of reach costs all states the time of one dial.
func (t *turns) take(ctx context.Context, peer Peer) (end func(dialErr error), err error) {
	q := t.enter(peer)
	select {
	case q.slots <- struct{}{}:
		// A slot also becomes free when a dial fails, and select may have chosen it.
		if q.failed.Err() == nil {
			return func(dialErr error) {
				t.leave(peer, q, dialErr)
				<-q.slots
			}, nil
		}
		<-q.slots
		err = context.Cause(q.failed)
	case <-q.failed.Done():
		err = context.Cause(q.failed)
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	t.leave(peer, q, nil)
	return nil, err
}

func (t *turns) enter(peer Peer) *queue {
	t.mu.Lock()
	defer t.mu.Unlock()
	q := t.queues[peer.Instance]
	if q == nil {
		q = &queue{slots: make(chan struct{}, maxFetches)}
		q.failed, q.fail = context.WithCancelCause(context.Background())
		t.queues[peer.Instance] = q
	}
	q.users++
	return q
}

func (t *turns) leave(peer Peer, q *queue, dialErr error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	q.users--
	if dialErr == nil && q.users > 0 {
		return
	}
	q.fail(dialErr)
	if t.queues[peer.Instance] == q {
		delete(t.queues, peer.Instance)
	}
}
