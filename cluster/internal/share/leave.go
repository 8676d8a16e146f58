package share

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// endWriting waits for the writes under way, and makes later ones fail.
func (sh *Shared) endWriting() {
	sh.writers.Dismiss()
	sh.writers.Wait()
}

// estate ends the writing. It reports whether this node has something to hand over, and measures that.
func (sh *Shared) estate(ctx context.Context) (measurement, bool) {
	sh.isLeaving.Store(true)
	sh.endWriting()
	sh.sharer.spreader.hurry()
	if IsReserved(sh.name) || sh.traits.Transient || !sh.sharer.cluster.Self(sh.name).Writes {
		return measurement{}, false
	}
	sh.inbox.awaitMerged(ctx)
	sh.noteChange(0) // its owner may have changed it without a word
	m, ok := sh.measure()
	return m, ok && m.digest != 0
}

// handOver sees to it that the state outlasts this node, as far as other nodes or a disk allow.
func (sh *Shared) handOver(ctx context.Context) error {
	m, ok := sh.estate(ctx)
	if !ok {
		return nil
	}
	err := sh.findHeir(ctx, m)
	if err == nil {
		return nil
	}
	isLast := errors.Is(err, errNoHeir)
	if isLast {
		sh.offerToReaders(ctx)
	}
	switch {
	case sh.traits.Save == nil && isLast:
		sh.sharer.log.Warn("a shared state ends with this node, since no other that may write it stays; a data directory would keep a map", "state", sh.name)
		return nil
	case sh.traits.Save == nil:
		return fmt.Errorf("no other node has confirmed the shared state %s, so it may be lost: %w", sh.name, err)
	}
	if unsaved := sh.traits.Save(); unsaved != nil {
		return fmt.Errorf("the shared state %s may be lost: %w; and %w", sh.name, err, unsaved)
	}
	if isLast {
		return nil
	}
	return fmt.Errorf("no other node has confirmed the shared state %s, so keep this node's data directory: %w", sh.name, err)
}

// offerToReaders lets the nodes that may not write catch up with the last one that may.
func (sh *Shared) offerToReaders(ctx context.Context) {
	var offers sync.WaitGroup
	defer offers.Wait()
	slots := make(chan struct{}, maxFetches)
	for _, peer := range sh.peers() {
		if peer.Writes {
			continue
		}
		slots <- struct{}{} // each is given back soon after ctx has ended
		offers.Go(func() {
			defer func() { <-slots }()
			if err := sh.offer(ctx, peer, func() {}); err != nil && !errors.Is(err, errDeclined) {
				sh.sharer.log.Warn("a reader may lack the last changes of a shared state", "state", sh.name, "peer", peer.Name, "err", err)
			}
		})
	}
}

// Close ends the sharing. Once it has returned, the state is not called again. Changes on their way go on, and so
// does the hand-over.
func (sh *Shared) Close() {
	s := sh.sharer
	if m, ok := sh.estate(sh.ctx); ok && len(s.members()) > 0 {
		sh.handOverCopy(m)
	}
	s.mu.Lock()
	if s.states[sh.id] == sh {
		delete(s.states, sh.id)
	}
	s.mu.Unlock()
	sh.cancel()
	<-sh.ended
}

// remains is the last snapshot of a closed state.
type remains []byte

func (r remains) Snapshot() []byte { return r }
func (remains) Merge([]byte) error { return nil }

// handOverCopy hands a snapshot over in the background.
func (sh *Shared) handOverCopy(m measurement) {
	if !sh.callers.Enter() {
		return
	}
	defer sh.callers.Leave()
	s := sh.sharer
	closed := s.newShared(sh.name, remains(sh.state.Snapshot()), Traits{Kind: sh.traits.Kind})
	closed.ctx, closed.final = s.ctx, &m
	closed.witness = witness{sh.witnessOf(m), m.digest}
	if sh.traits.Save != nil {
		err := sh.traits.Save()
		closed.traits.Save = func() error { return err }
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed[closed] = true
	s.crew.Start(func() {
		if err := closed.handOver(s.ctx); err != nil {
			s.log.Warn("cannot hand over a shared state that this node has closed", "err", err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.closed, closed)
	})
}

// Flush waits until the next nodes have taken the changes that are on their way, or cannot.
// It reports false if ctx ends first.
func (s *Sharer) Flush(ctx context.Context) bool { return s.spreader.flush(ctx) }

// reportTime is how long Drain outlasts its context for the errors of the states.
const reportTime = 10 * time.Millisecond

// Drain ends all writing, and hands all states over at the same time. Its error names those that nobody has confirmed.
func (s *Sharer) Drain(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	s.mu.Lock()
	s.draining = true
	states := slices.AppendSeq(slices.Collect(maps.Values(s.states)), maps.Keys(s.closed))
	s.mu.Unlock()

	results := make(map[*Shared]chan error)
	for _, sh := range states {
		if IsReserved(sh.name) {
			sh.endWriting()
			continue
		}
		result := make(chan error, 1)
		if s.crew.Start(func() { result <- sh.handOver(ctx) }) {
			results[sh] = result
		}
	}
	overdue := make(chan struct{})
	defer context.AfterFunc(ctx, func() { time.AfterFunc(reportTime, func() { close(overdue) }) })()
	var errs []error
	for sh, result := range results {
		errs = append(errs, sh.awaitHandOver(result, overdue))
	}
	return errors.Join(errs...)
}

func (sh *Shared) awaitHandOver(result <-chan error, overdue <-chan struct{}) error {
	select {
	case err := <-result:
		return err
	case <-overdue:
	}
	if len(result) > 0 {
		return <-result
	}
	err := fmt.Errorf("the shared state %s is not handed over, since its code or its disk is still busy", sh.name)
	sh.sharer.log.Warn("the end of the node waits for a shared state", "err", err) // and so does the error
	return err
}

// Close ends all states and connections, and waits for the goroutines.
func (s *Sharer) Close() {
	s.cancel()
	s.crew.Dismiss()
	s.crew.Wait()
}
