package share

// Close ends the sharing. Once it has returned, a user's state is not called again. Changes on their way go on, and so
// does the hand-over.
func (sh *Shared) Close() {
	if m, ok := sh.estate(sh.ctx); ok {
		sh.handOverRemains(m)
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

// remains is a closed state, which takes no more changes.
type remains func() []byte

func (r remains) Snapshot() []byte { return r() }
func (remains) Merge([]byte) error { return nil }

// remainsOf returns a stand-in for a state that is about to close. The caller is one of sh.callers.
func (sh *Shared) remainsOf(m measurement) *Shared {
	closed := sh.sharer.newShared(sh.name, remains(sh.state.Snapshot), sh.traits)
	if sh.traits.Outlasts {
		closed.differ = sh.differ
	} else {
		snapshot := sh.state.Snapshot()
		closed.state = remains(func() []byte { return snapshot })
	}
	closed.ctx, closed.final = sh.sharer.ctx, &m
	closed.synced = sh.isSynced()
	closed.witness = witness{sh.witnessOf(m), m.digest}
	closed.ledger = sh.ledger
	sh.mu.Lock()
	defer sh.mu.Unlock()
	closed.lastUncounted = sh.lastUncounted
	return closed
}

// handOverRemains begins a hand-over that goes on in the background. Drain takes it over.
func (sh *Shared) handOverRemains(m measurement) {
	if sh.ctx.Err() != nil || !sh.callers.Enter() {
		return
	}
	defer sh.callers.Leave()
	closed := sh.remainsOf(m)
	s := sh.sharer
	s.mu.Lock()
	defer s.mu.Unlock()
	s.beginHandOverLocked(closed)
}
