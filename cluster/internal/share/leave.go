package share

import "context"

// Digests repair a state only while the node that has the news runs. So a state that may have something unique, which
// no peer has, is sent whole at its end. That is rare: it takes a change that reached nobody, or a state that began
// with data, and no equal digest since.

// noteUnique says that the present state may have what no peer has.
func (sh *Shared) noteUnique() {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.unique, sh.uniqueSince = true, sh.version
}

// noteEqual says that a peer has the state that was measured.
func (sh *Shared) noteEqual(m measurement) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if m.version >= sh.uniqueSince {
		sh.unique = false
	}
}

// endWriting waits for the writes under way, and makes later ones fail.
func (sh *Shared) endWriting() {
	sh.writers.Dismiss()
	sh.writers.Wait()
}

// handOver spreads a snapshot if the state is unique.
func (sh *Shared) handOver() {
	sh.mu.Lock()
	unique := sh.unique
	sh.unique = false
	sh.mu.Unlock()
	if !unique || IsReserved(sh.name) || len(sh.peers()) == 0 || !sh.sharer.cluster.Self(sh.name).Writes || !sh.callers.Enter() {
		return
	}
	defer sh.callers.Leave()
	if snapshot := sh.state.Snapshot(); len(snapshot) <= MaxMerged {
		sh.sharer.spreader.add(sh.name, snapshot)
	}
}

// Close ends the sharing. Once it has returned, the state is not called again. Changes on their way go on.
func (sh *Shared) Close() {
	sh.endWriting()
	sh.handOver()
	s := sh.sharer
	s.mu.Lock()
	if s.states[sh.id] == sh {
		delete(s.states, sh.id)
	}
	s.mu.Unlock()
	sh.cancel()
	sh.callers.Dismiss()
	sh.callers.Wait()
}

// Drain ends all writing, and waits until the next nodes have taken what this one has for them, or cannot.
// It reports false if ctx ends first.
func (s *Sharer) Drain(ctx context.Context) bool {
	s.mu.Lock()
	s.draining = true
	s.mu.Unlock()
	for _, sh := range s.all() {
		sh.endWriting()
	}
	if !s.spreader.flush(ctx) {
		return false
	}
	for _, sh := range s.all() {
		sh.handOver()
	}
	return s.spreader.flush(ctx)
}

// Close ends all states and connections, and waits for the goroutines.
func (s *Sharer) Close() {
	s.cancel()
	s.crew.Dismiss()
	s.crew.Wait()
}
