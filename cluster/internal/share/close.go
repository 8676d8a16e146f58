package share

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// Close ends the sharing. Once it has returned, a user's state is not called again. Changes on their way go on, and so
// does the hand-over.
func (sh *Shared) Close() {
	if m, ok := sh.prepareHandOver(sh.ctx); ok {
		sh.handOverClosed(m)
	}
	s := sh.sharer
	s.mu.Lock()
	if s.states[sh.id] == sh {
		delete(s.states, sh.id)
	}
	s.mu.Unlock()
	sh.cancel()
	<-sh.ended
}

// closedState is a closed state, which takes no more changes.
type closedState func() []byte

func (snapshot closedState) Snapshot() []byte { return snapshot() }
func (closedState) Merge([]byte) error        { return nil }

// closedCopy returns a stand-in for a state that is about to close. The caller is one of sh.callers.
func (sh *Shared) closedCopy(m measurement) *Shared {
	closed := sh.sharer.newShared(sh.name, closedState(sh.state.Snapshot), sh.traits)
	if sh.traits.ReadableAfterClose {
		closed.differ = sh.differ
	} else {
		// The user's state must not be called after Close, so the stand-in keeps a copy.
		snapshot := sh.state.Snapshot()
		closed.state = closedState(func() []byte { return snapshot })
	}
	closed.ctx, closed.final = sh.sharer.ctx, &m
	closed.synced = sh.isSynced()
	closed.lastMatch = lastMatch{sh.lastMatchOf(m), m.digest}
	closed.ledger = sh.ledger
	sh.mu.Lock()
	defer sh.mu.Unlock()
	closed.lastUncounted = sh.lastUncounted
	return closed
}

// handOverClosed begins a hand-over that goes on in the background. Drain takes it over.
func (sh *Shared) handOverClosed(m measurement) {
	if sh.ctx.Err() != nil || !sh.callers.Enter() {
		return
	}
	defer sh.callers.Leave()
	closed := sh.closedCopy(m)
	s := sh.sharer
	s.mu.Lock()
	defer s.mu.Unlock()
	s.beginHandOverLocked(closed)
}

// keepHandingOver repeats the hand-over of a closed state while it fails. Drain reports the attempt that ends during it.
func (sh *Shared) keepHandingOver(ctx context.Context) error {
	backoff := await.Backoff{Min: 5 * time.Second, Max: 5 * time.Minute}
	for {
		err := sh.handOver(ctx)
		if err == nil || await.IsClosed(sh.sharer.draining) {
			return err
		}
		sh.sharer.log.Warn("cannot hand over a shared state that this node has closed; retrying for as long as the node runs", "err", err)
		sh.mu.Lock()
		sh.synced = false // the others go on meanwhile, so this copy must not end a joiner's wait
		sh.mu.Unlock()
		if !sh.awaitNextAttempt(ctx, backoff.Next()) {
			return err
		}
	}
}

// awaitNextAttempt pauses until a writer is listed, or Drain begins. It reports false if ctx ends first.
func (sh *Shared) awaitNextAttempt(ctx context.Context, pause time.Duration) bool {
	for {
		select {
		case <-time.After(pause):
			if _, ok := sh.peers().anyWriter(); ok {
				return true
			}
		case <-sh.sharer.draining:
			return true
		case <-ctx.Done():
			return false
		}
	}
}
