package share

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"time"
)

func (sh *Shared) checkKind(c *channel) error {
	if c.terms == nil {
		return errors.New("the peer sent no terms")
	}
	if c.terms.Kind == sh.traits.Kind {
		return nil
	}
	const none = "no options"
	err := fmt.Errorf("%w: this node uses %s, and the peer uses %s; set the same options on both, or use another name",
		ErrOtherOptions, cmp.Or(sh.traits.Kind, none), cmp.Or(c.terms.Kind, none))
	sh.sharer.count(&sh.sharer.stats.Rejected, 1)
	sh.sharer.log.Warn("a shared map is not synchronized with a peer's map of the same name", "state", sh.name, "peer", c.Peer, "err", err)
	return err
}

type conflict struct {
	err error
	at  time.Time
}

// conflictTime is how long this node avoids fetching from a peer whose state is of a different kind.
const conflictTime = time.Minute

func (sh *Shared) noteConflict(peer Peer, err error) {
	peers := sh.peers()
	sh.mu.Lock()
	defer sh.mu.Unlock()
	maps.DeleteFunc(sh.conflicts, func(instance uint64, _ conflict) bool {
		return instance == peer.Instance || !peers.hasWriter(instance)
	})
	if errors.Is(err, ErrOtherOptions) {
		sh.conflicts[peer.Instance] = conflict{err, time.Now()}
	}
}

func (sh *Shared) conflictWith(peer Peer) error {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if c := sh.conflicts[peer.Instance]; time.Since(c.at) < conflictTime {
		return c.err
	}
	return nil
}

// refusal returns the conflict that prevents the state from syncing, as long as the conflicting peer still shares the
// state.
func (sh *Shared) refusal() error {
	peers := sh.peers()
	sh.mu.Lock()
	defer sh.mu.Unlock()
	for instance, c := range sh.conflicts {
		if sh.syncErr == errRefused && peers.hasWriter(instance) {
			return c.err
		}
	}
	return nil
}
