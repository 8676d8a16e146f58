package share

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// A state is synced when it includes that of a synced peer. Where none is, as at the start of a cluster, it is synced
// when it includes those of all writers, or of enoughWriters with the oldest among them. Being alone syncs nothing:
// the node may yet meet a cluster.
const enoughWriters = 8

var (
	errJoining  = errors.New("the node has not joined yet")
	errNoWriter = errors.New("this node may not write the state, and no node that may is alive and shares it")
)

// Synced waits until the state is synced, or this node has joined and is its only writer.
//
// Errors: ErrClosed, or the cause of ctx and what was missing.
func (sh *Shared) Synced(ctx context.Context) error {
	for {
		members, progress := sh.sharer.cluster.Changed(), sh.changed.Next()
		if sh.ctx.Err() != nil {
			return ErrClosed
		}
		missing := sh.whyUnsynced()
		if missing == nil {
			return nil
		}
		select {
		case <-members:
		case <-progress:
		case <-sh.ctx.Done():
		case <-ctx.Done():
			return fmt.Errorf("%w: %v", context.Cause(ctx), missing)
		}
	}
}

func (sh *Shared) whyUnsynced() error {
	cluster := sh.sharer.cluster
	if sh.isSynced() {
		return nil
	}
	if cluster.IsJoining() {
		return errJoining
	}
	if _, ok := sh.peers().anyWriter(); ok {
		sh.mu.Lock()
		defer sh.mu.Unlock()
		return cmp.Or(sh.syncErr, errors.New("no peer has answered yet"))
	}
	if !cluster.Self(sh.name).Writes {
		return errNoWriter
	}
	return nil
}

func (sh *Shared) isSynced() bool {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return sh.synced
}

// catchUp asks writers until the state is synced, or the sharing ends.
func (sh *Shared) catchUp() {
	asked := make(map[uint64]bool) // by instance: whether it had the state
	pauses := await.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	for !sh.isSynced() && sh.ctx.Err() == nil {
		members := sh.sharer.cluster.Changed()
		var err error
		if !sh.sharer.cluster.IsJoining() {
			err = sh.askWriters(asked)
		}
		switch {
		case err != nil:
			pauses.Sleep(sh.ctx)
		case !sh.isSynced():
			select {
			case <-members:
			case <-sh.ctx.Done():
			}
			clear(asked) // those without the state may have it now
		}
	}
	if m, ok := sh.measure(); ok && m.digest != 0 && !IsReserved(sh.name) {
		sh.nudge(m.digest) // for what this node has brought along
	}
}

// askWriters asks the writers that have not answered yet, until the state is synced. It returns the last failure.
func (sh *Shared) askWriters(asked map[uint64]bool) (failure error) {
	writers := sh.peers().writers()
	if len(writers) == 0 {
		return nil
	}
	oldest := slices.MinFunc(writers, func(a, b Peer) int { return cmp.Compare(a.Epoch, b.Epoch) })
	for _, peer := range slices.Insert(writers, 1, oldest) { // not first, or all joiners would ask the same node
		if _, done := asked[peer.Instance]; done || sh.ctx.Err() != nil {
			continue
		}
		tell, err := sh.ask(sh.ctx, peer)
		if err != nil && !errors.Is(err, errNotShared) {
			failure = err
			sh.noteSync(false, err)
			continue
		}
		asked[peer.Instance] = err == nil
		_, hasOldest := asked[oldest.Instance]
		if tell.Status == wire.TellSynced || hasOldest && countTrue(asked) >= enoughWriters {
			sh.noteSync(true, nil)
			return nil
		}
	}
	switch {
	case failure != nil || sh.ctx.Err() != nil:
	case countTrue(asked) > 0 || sh.sharer.cluster.Self(sh.name).Writes:
		sh.noteSync(true, nil)
	default:
		sh.noteSync(false, errNoWriter)
	}
	return failure
}

func (sh *Shared) noteSync(synced bool, err error) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.synced, sh.syncErr = synced, err
	sh.changed.Ring()
}

func countTrue(m map[uint64]bool) (count int) {
	for _, is := range m {
		if is {
			count++
		}
	}
	return count
}
