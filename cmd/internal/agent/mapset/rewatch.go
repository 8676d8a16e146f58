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

// settlePollInterval is how often a watch calls hasSettled. It polls because not all of the conditions have events.
const settlePollInterval = 100 * time.Millisecond

// WatchAgain is like Watch, for a client that resumes an earlier watch. Such a client treats any known key that does
// not arrive before the Ready marker as deleted. WatchAgain therefore delays the marker until the replica has caught up
// or has no peer to wait for. Changes are not delayed unless the replica is still being fetched.
//
// grace is how long after opening the map this node waits for other nodes to find it.
func (m *Map) WatchAgain(ctx context.Context, prefix string, grace time.Duration) iter.Seq2[api.MapEntry, error] {
	hasSettled := func() bool { return m.hasSettled(grace) }
	return func(yield func(api.MapEntry, error) bool) {
		pollUntil(ctx, func() bool { return m.stateNow().Sync != api.SyncBehind || m.set.missesSeeds() || hasSettled() })
		seed, early := maphash.MakeSeed(), make(map[string]uint64) // hashes of the values sent to the client so far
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
		// Start a new watch, because only a watch's initial listing guarantees that all current keys precede the Ready
		// marker.
		for e, err := range m.Watch(ctx, prefix) {
			if e.Ready {
				for key := range early { // report the keys that were deleted between the two watches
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

// hasSettled reports whether a key that the replica lacks can be considered deleted.
func (m *Map) hasSettled(grace time.Duration) bool {
	missesSeeds := m.set.missesSeeds() // read before state, so that state reflects a concurrent join
	state := m.stateNow().Sync
	switch {
	case state == api.SyncCaughtUp:
		return true
	case time.Since(m.opened) < grace: // a node without seeds may be alone only because the others have not dialed it yet
		return false
	case m.spec.MapOptions != cluster.MapOptions{}: // owned and expiring keys must disappear even on a partitioned node
		return true
	}
	return state != api.SyncBehind && !missesSeeds
}

func (s *Set) missesSeeds() bool {
	isSilent := func(seed cluster.SeedStatus) bool { return seed.Err != nil && !errors.Is(seed.Err, cluster.ErrSelf) }
	return slices.ContainsFunc(s.node.Seeds(), isSilent) && s.node.Stats().Alive <= 1
}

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

func pollUntil(ctx context.Context, done func() bool) {
	for !done() {
		select {
		case <-time.After(settlePollInterval):
		case <-ctx.Done():
			return
		}
	}
}
