package share

import "context"

// Digests repair a state only while the node that has the news runs. So a state that may have something unique, which
// no peer has, is sent whole at its end. That is rare: it takes a change that reached nobody, or a state that began
// with data, and no equal digest since. Readers pass nothing on, so where there is another writer, they do not count.

// doubt says that some peers may lack a part of a state. Shared.mu guards it.
type doubt struct {
	holds bool
	since uint64 // a version
}

// dispel ends the doubt if it is no later than a version that such a peer has.
func (d *doubt) dispel(version uint64) { d.holds = d.holds && version < d.since }

// noteUnique says that the present state may have what no other writer has, and unless atReader, no peer at all.
func (sh *Shared) noteUnique(atReader bool) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.writersLack = doubt{holds: true, since: sh.version}
	if !atReader {
		sh.allLack = sh.writersLack
	}
}

// noteEqual says that a peer has the state that was measured.
func (sh *Shared) noteEqual(m measurement, peerWrites bool) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.allLack.dispel(m.version)
	if peerWrites {
		sh.writersLack.dispel(m.version)
	}
}

// takeUnique reports whether the present peers may lack something that they could not get from each other.
// It does so once.
func (sh *Shared) takeUnique() bool {
	peers := sh.peers()
	_, hasWriter := peers.anyWriter()
	sh.mu.Lock()
	defer sh.mu.Unlock()
	unique := sh.allLack.holds && len(peers) > 0 || sh.writersLack.holds && hasWriter
	sh.allLack, sh.writersLack = doubt{}, doubt{}
	return unique
}

// endWriting waits for the writes under way, and makes later ones fail.
func (sh *Shared) endWriting() {
	sh.writers.Dismiss()
	sh.writers.Wait()
}

// handOver spreads a snapshot if the state is unique.
func (sh *Shared) handOver() {
	if IsReserved(sh.name) || !sh.takeUnique() || !sh.sharer.cluster.Self(sh.name).Writes || !sh.callers.Enter() {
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
	<-sh.ended
}

// Flush waits until the next nodes have taken the changes that are on their way, or cannot, or ctx ends.
func (s *Sharer) Flush(ctx context.Context) { s.spreader.flush(ctx) }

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
