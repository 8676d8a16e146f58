package share

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// endWriting waits for the writes under way, and makes later ones fail.
func (sh *Shared) endWriting() {
	sh.writers.Close()
	sh.writers.Wait()
}

// prepareHandOver ends the writing. It reports whether this node has something to hand over, and measures that.
func (sh *Shared) prepareHandOver(ctx context.Context) (measurement, bool) {
	sh.isLeaving.Store(true)
	sh.endWriting()
	sh.sharer.spreader.sendGathered()
	if IsReserved(sh.name) || sh.traits.Transient || !sh.sharer.cluster.Self(sh.name).Writes {
		// All nodes have a reserved state, a transient one ends with its owner, and nobody takes a reader's copy.
		return measurement{}, false
	}
	sh.inbox.awaitMerged(ctx)
	sh.noteChange(0) // its owner may have changed it without a word
	m, ok := sh.measure()
	sh.countBrought(m)
	return m, ok && m.digest != 0
}

// handOver sees to it that the state outlasts this node, as far as other nodes or a disk allow.
func (sh *Shared) handOver(ctx context.Context) error {
	m, ok := sh.prepareHandOver(ctx)
	if !ok {
		return nil
	}
	err := sh.findRecipient(ctx, m)
	if err == nil {
		return nil
	}
	if err == errNoRecipient {
		sh.offerToReaders(ctx)
	}
	isLast := err == errNoRecipient || err == errLastMatchSilent
	switch {
	case sh.traits.Save == nil && isLast:
		// More time would not have helped, so the stop does not fail.
		sh.sharer.log.Warn("a shared state may be lost when this node stops; use a data directory to persist maps", "state", sh.name, "reason", err)
		return nil
	case sh.traits.Save == nil:
		return fmt.Errorf("no other node has confirmed the shared state %s, so it may be lost: %w", sh.name, err)
	}
	if unsaved := sh.traits.Save(); unsaved != nil {
		return fmt.Errorf("the shared state %s may be lost: %w; and %w", sh.name, err, unsaved)
	}
	if isLast {
		// The state is on disk, and no writer was there to take it.
		return nil
	}
	if errors.As(err, new(nonSharerError)) {
		sh.sharer.log.Warn("no other node is known to have a shared state, so keep this node's data directory", "state", sh.name, "reason", err)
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

// handover is a hand-over that runs.
type handover struct {
	state  string
	cancel context.CancelCauseFunc
	result chan error
}

func (s *Sharer) beginHandOverLocked(sh *Shared) {
	ctx, cancel := context.WithCancelCause(s.ctx)
	h := &handover{state: sh.name, cancel: cancel, result: make(chan error, 1)}
	isStarted := s.tasks.Start(func() {
		defer cancel(nil)
		h.result <- sh.keepHandingOver(ctx)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.handovers, h)
	})
	if isStarted {
		s.handovers[h] = true
	}
}

// Flush waits until the next nodes have taken the changes that are on their way, or cannot.
// It reports false if ctx ends first.
func (s *Sharer) Flush(ctx context.Context) bool { return s.spreader.flush(ctx) }

// reportTime is how long Drain outlasts its context for the errors of the states.
const reportTime = 10 * time.Millisecond

// Drain ends all writing, and hands all states over at the same time. Its error names those that nobody has confirmed.
func (s *Sharer) Drain(ctx context.Context) error {
	s.mu.Lock()
	if !await.IsClosed(s.draining) {
		close(s.draining)
	}
	for _, sh := range s.states {
		s.beginHandOverLocked(sh)
	}
	handovers := slices.Collect(maps.Keys(s.handovers))
	clear(s.handovers)
	s.mu.Unlock()

	overdue := make(chan struct{})
	defer context.AfterFunc(ctx, func() {
		for _, h := range handovers {
			h.cancel(context.Cause(ctx))
		}
		time.AfterFunc(reportTime, func() { close(overdue) })
	})()
	var errs []error
	for _, h := range handovers {
		errs = append(errs, s.awaitHandOver(h, overdue))
	}
	return errors.Join(errs...)
}

func (s *Sharer) awaitHandOver(h *handover, overdue <-chan struct{}) error {
	select {
	case err := <-h.result:
		return err
	case <-overdue:
	}
	// select chooses at random if both were ready.
	if len(h.result) > 0 {
		return <-h.result
	}
	if IsReserved(h.state) { // it has only its writing to end
		return nil
	}
	err := fmt.Errorf("the shared state %s has not been handed over, because its code or its disk is still busy", h.state)
	s.log.Warn("shutdown is waiting for a shared state", "err", err) // and so does the error
	return err
}

// Close ends all states and connections, and waits for the goroutines.
func (s *Sharer) Close() {
	s.cancel()
	s.tasks.Close()
	s.tasks.Wait()
}
