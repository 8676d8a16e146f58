package share

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A state is synced once it includes the copy of a synced peer. If no peer is synced, as in a new cluster, the state
// must include the copies of all writers, since any one of them may be the only one with the data.
//
// A node may not know all writers yet, so it also waits while any writer is still joining or knows more writers than it
// does. The node that knows the most never waits, and the others then sync from it. A node that is alone does not
// become synced, because it may still join a cluster.

var (
	errJoining  = errors.New("the node has not joined its cluster yet")
	errRefused  = errors.New("a node shared the state with different options")
	errNoWriter = errors.New("this node has no write access to the state, and no live node with write access shares it")
)

// Synced waits until the state is synced, or until this node has joined and is the state's only writer.
//
// It returns ErrClosed, ErrOtherOptions, or a *wiring.UnsyncedError if ctx is done first.
func (sh *Shared) Synced(ctx context.Context) error {
	for {
		members, progress := sh.sharer.cluster.Changed(), sh.changed.Next()
		if sh.ctx.Err() != nil {
			return ErrClosed
		}
		missing := sh.whyUnsynced()
		if missing == nil || errors.Is(missing, ErrOtherOptions) {
			return missing
		}
		select {
		case <-members:
		case <-progress:
		case <-sh.ctx.Done():
		case <-ctx.Done():
			return &wiring.UnsyncedError{Cause: context.Cause(ctx), Missing: missing}
		}
	}
}

func (sh *Shared) whyUnsynced() error {
	cluster := sh.sharer.cluster
	if sh.isSynced() {
		return nil
	}
	if cluster.IsJoining(sh.name) {
		return errJoining
	}
	if err := sh.refusal(); err != nil {
		return err
	}
	if _, ok := sh.peers().anyWriter(); ok {
		sh.mu.Lock()
		defer sh.mu.Unlock()
		return cmp.Or(sh.syncErr, errors.New("no peer has responded yet"))
	}
	if !cluster.Self(sh.name).Writes {
		return errNoWriter
	}
	return nil
}

// CaughtUp reports whether Synced would succeed and this node has merged a peer's copy.
func (sh *Shared) CaughtUp() bool {
	sh.mu.Lock()
	met := sh.met
	sh.mu.Unlock()
	return met && sh.whyUnsynced() == nil
}

func (sh *Shared) noteMet() {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.met = true
}

func (sh *Shared) isSynced() bool {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return sh.synced
}

// askedAgain is the number of writers that are asked again after a failure. They may have synced in the meantime,
// through a writer that this node cannot reach. Asking all of them would be too expensive in a large cluster.
const askedAgain = 3

// catchUp fetches from writers until the state is synced or closed. That may take long, so it also performs repairs
// while it waits.
func (sh *Shared) catchUp() {
	asked := make(map[uint64]bool) // by instance, whether the writer had the state
	backoff := await.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	for !sh.isSynced() && sh.ctx.Err() == nil {
		members := sh.sharer.cluster.Changed()
		var err error
		if !sh.sharer.cluster.IsJoining(sh.name) {
			err = sh.askWriters(asked)
		}
		switch {
		case err != nil:
			pause, end := context.WithTimeout(sh.ctx, backoff.Next())
			sh.repairUntil(pause.Done())
			end()
			forgetSome(asked, askedAgain)
		case !sh.isSynced():
			// The node is still joining, or no writer has the state. Only a membership change can help.
			sh.repairUntil(members)
			clear(asked) // writers that lacked the state may have it now
		}
	}
}

func forgetSome(asked map[uint64]bool, count int) {
	instances := slices.Collect(maps.Keys(asked))
	for _, i := range rand.Perm(len(instances))[:min(count, len(instances))] {
		delete(asked, instances[i])
	}
}

func (sh *Shared) askWriters(asked map[uint64]bool) (failure error) {
	for failure == nil && sh.ctx.Err() == nil { // repeat for writers that appeared in the meantime
		writers := sh.unaskedWriters(asked)
		if len(writers) == 0 {
			sh.concludeFrom(asked)
			return nil
		}
		var conflict error
		for _, peer := range writers {
			tell, err := sh.ask(peer)
			if err == nil && tell.Status == wire.TellMoreToAsk {
				err = fmt.Errorf("%s is still joining, or knows of writers that this node has not seen yet", peer.Name)
			}
			switch {
			case sh.ctx.Err() != nil:
				return nil
			case errors.Is(err, errNotShared):
				// The peer's Bloom filter gave a false positive, or the peer has closed the state.
				asked[peer.Instance] = false
				sh.sharer.cluster.NoteNotShared(sh.name, peer)
			case errors.Is(err, ErrOtherOptions):
				conflict = err
			case err != nil:
				failure = err
				sh.noteSync(false, err)
			case tell.Status == wire.TellSynced:
				sh.noteSync(true, nil)
				return nil
			default:
				// The peer is not synced either, but this node now includes its copy.
				asked[peer.Instance] = true
			}
		}
		if conflict != nil { // reported last, so that one misconfigured node does not block syncing from the others
			sh.noteSync(false, errRefused)
			return conflict
		}
	}
	return failure
}

// unaskedWriters returns the writers to ask, in random order. The oldest writer is the most likely to be synced, so it
// comes second. If it came first, every joining node would ask it.
func (sh *Shared) unaskedWriters(asked map[uint64]bool) []Peer {
	writers := slices.DeleteFunc(sh.peers().writers(), func(p Peer) bool {
		_, done := asked[p.Instance]
		return done
	})
	for i := 2; i < len(writers); i++ {
		if writers[i].Epoch < writers[1].Epoch {
			writers[1], writers[i] = writers[i], writers[1]
		}
	}
	return writers
}

// concludeFrom decides the sync status after all writers have responded and none was synced.
func (sh *Shared) concludeFrom(asked map[uint64]bool) {
	anyHadIt := slices.Contains(slices.Collect(maps.Values(asked)), true)
	switch {
	case len(asked) == 0 || sh.sharer.cluster.IsJoining(sh.name):
		// No other writer is known, or a join may bring more of them.
	case anyHadIt || sh.sharer.cluster.Self(sh.name).Writes:
		// The cluster is new, and this node now includes the copies of all writers.
		sh.noteSync(true, nil)
	default:
		sh.noteSync(false, errNoWriter)
	}
}

func (sh *Shared) statusFor(ask wire.Ask) byte {
	switch {
	case sh.isSynced():
		return wire.TellSynced
	case sh.sharer.cluster.IsJoining(sh.name) || sh.peers().writersBesides(ask.From) > ask.Others:
		return wire.TellMoreToAsk
	}
	return wire.TellUnsynced
}

func (sh *Shared) noteSync(synced bool, err error) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.synced, sh.syncErr = sh.synced || synced, err
	sh.changed.Notify()
}
