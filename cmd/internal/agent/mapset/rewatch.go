package mapset

import (
	"context"
	"errors"
	"hash/maphash"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
)

// settlePollInterval is how often a watch looks at a copy that has not settled. No event tells of all that this depends on.
const settlePollInterval = 100 * time.Millisecond

// WatchAgain is Watch for a client that knows keys from an earlier watch, and takes those as deleted that do not come
// before the mark. So the mark waits until the copy has settled. Changes do not wait, unless the copy is behind.
//
// grace is the time that other nodes get to find this one, from when it began to hold the map.
func (m *Map) WatchAgain(ctx context.Context, prefix string, grace time.Duration) iter.Seq2[api.MapEntry, error] {
	hasSettled := func() bool { return m.hasSettled(grace) }
	return func(yield func(api.MapEntry, error) bool) {
		pollUntil(ctx, func() bool { return m.stateNow().Sync != api.SyncBehind || hasSettled() })
		seed, early := maphash.MakeSeed(), make(map[string]uint64) // the values that the client has got, as hashes
		for e := range m.watchUntil(ctx, prefix, hasSettled) {
			if e.Value == nil {
				delete(early, e.Key)
			} else {
				early[e.Key] = maphash.Bytes(seed, e.Value)
			}
			if !yield(e, nil) {
				return
			}
		}
		// Only a new pass has all that the copy has fetched before its mark.
		for e, err := range m.Watch(ctx, prefix) {
			if e.Ready {
				for key := range early { // these went between the two watches
					if !yield(api.MapEntry{Key: key}, nil) {
						return
					}
				}
				early = nil
			}
			hash, wasSent := early[e.Key]
			delete(early, e.Key)
			isRepeat := wasSent && e.Value != nil && hash == maphash.Bytes(seed, e.Value)
			if !isRepeat && !yield(e, err) {
				return
			}
		}
	}
}

// hasSettled reports whether a key that the copy lacks counts as gone.
func (m *Map) hasSettled(grace time.Duration) bool {
	missesSeeds := m.set.missesSeeds() // first, so that a join in between shows in the state
	state := m.stateNow().Sync
	switch {
	case state == api.SyncCaughtUp:
		return true
	case time.Since(m.opened) < grace: // the first node of a cluster has no seeds, and the others dial it
		return false
	case m.spec.MapOptions != cluster.MapOptions{}: // presence and sessions must end, also at a node that is cut off
		return true
	}
	return state != api.SyncBehind && !missesSeeds
}

// missesSeeds reports whether the node has seeds besides itself, and knows no other node.
func (s *Set) missesSeeds() bool {
	isSilent := func(seed cluster.SeedStatus) bool { return seed.Err != nil && !errors.Is(seed.Err, cluster.ErrSelf) }
	return slices.ContainsFunc(s.node.Seeds(), isSilent) && s.node.Stats().Alive <= 1
}

// watchUntil is Watch without the mark and the error. It also ends when done reports true.
func (m *Map) watchUntil(ctx context.Context, prefix string, done func() bool) iter.Seq[api.MapEntry] {
	return func(yield func(api.MapEntry) bool) {
		if done() {
			return
		}
		var poller sync.WaitGroup
		defer poller.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		poller.Go(func() {
			pollUntil(ctx, done)
			cancel()
		})
		for e, err := range m.Watch(ctx, prefix) {
			if err != nil || !e.Ready && !yield(e) {
				return
			}
		}
	}
}

// pollUntil returns when done reports true, or ctx ends.
func pollUntil(ctx context.Context, done func() bool) {
	for !done() {
		select {
		case <-time.After(settlePollInterval):
		case <-ctx.Done():
			return
		}
	}
}
