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

func (sh *Shared) endWriting() {
	sh.writers.Close()
	sh.writers.Wait()
}

// prepareHandOver stops writes and measures the state. It reports whether there is anything to hand over.
func (sh *Shared) prepareHandOver(ctx context.Context) (measurement, bool) {
	sh.isLeaving.Store(true)
	sh.endWriting()
	sh.sharer.spreader.sendGathered()
	if IsReserved(sh.name) || sh.traits.Transient || !sh.sharer.cluster.Self(sh.name).Writes {
		// No handover is needed: every node has the reserved states, a transient state disappears with its owner, and
		// no node accepts a read-only node's copy.
		return measurement{}, false
	}
	sh.inbox.awaitMerged(ctx)
	sh.noteChange(0) // the owner may have changed the state without notice
	m, ok := sh.measure()
	sh.countInitialData(m)
	return m, ok && m.digest != 0
}

// handOver tries to make the state outlive this node, on another node or on disk.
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
		// More time would not have helped, so only warn instead of failing the shutdown.
		sh.sharer.log.Warn("a shared state may be lost when this node stops; use a data directory to persist maps", "state", sh.name, "reason", err)
		return nil
	case sh.traits.Save == nil:
		return fmt.Errorf("no other node has confirmed the shared state %s, so it may be lost: %w", sh.name, err)
	}
	if unsaved := sh.traits.Save(); unsaved != nil {
		return fmt.Errorf("the shared state %s may be lost: %w; and %w", sh.name, err, unsaved)
	}
	if isLast {
		// The state is on disk, and no writer was available to take it.
		return nil
	}
	if errors.As(err, new(nonSharerError)) {
		sh.sharer.log.Warn("no other node is known to have a shared state, so keep this node's data directory", "state", sh.name, "reason", err)
		return nil
	}
	return fmt.Errorf("no other node has confirmed the shared state %s, so keep this node's data directory: %w", sh.name, err)
}

// offerToReaders lets the read-only nodes catch up before this node, the last writer, leaves.
func (sh *Shared) offerToReaders(ctx context.Context) {
	var offers sync.WaitGroup
	defer offers.Wait()
	slots := make(chan struct{}, maxFetches)
	for _, peer := range sh.peers() {
		if peer.Writes {
			continue
		}
		slots <- struct{}{} // needs no select, because slots are released soon after ctx is done
		offers.Go(func() {
			defer func() { <-slots }()
			if err := sh.offer(ctx, peer, func() {}); err != nil && !errors.Is(err, errDeclined) {
				sh.sharer.log.Warn("a reader may lack the last changes of a shared state", "state", sh.name, "peer", peer.Name, "err", err)
			}
		})
	}
}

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

// Flush waits until the next hops have accepted all pending changes, or have failed. It returns false if ctx is done
// first.
func (s *Sharer) Flush(ctx context.Context) bool { return s.spreader.flush(ctx) }

// reportTime is how long Drain waits for the states' errors after its context is done.
const reportTime = 10 * time.Millisecond

// Drain stops all writes, and hands over all states concurrently. Its error lists the states that no peer has
// confirmed.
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
	if IsReserved(h.state) { // a reserved state needs no handover
		return nil
	}
	err := fmt.Errorf("the shared state %s has not been handed over, because its code or its disk is still busy", h.state)
	// Log the error now, because the busy state blocks the shutdown that would return it.
	s.log.Warn("shutdown is waiting for a shared state", "err", err)
	return err
}

func (s *Sharer) Close() {
	s.cancel()
	s.tasks.Close()
	s.tasks.Wait()
}
