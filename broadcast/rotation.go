package broadcast

import (
	"errors"
	"maps"

	"github.com/parley-mesh/parley/internal/wiring"
)

// A rotation chooses a live member to call. It prefers members that have a Broadcaster, then those that it does not
// avoid, then those that are not outdated, then its last choice, and then the homes of this node. It is not safe for
// concurrent use.
type rotation struct {
	last    uint64
	avoided map[uint64]bool
	deaf    map[uint64]bool // members without a Broadcaster
}

func newRotation() *rotation {
	return &rotation{avoided: make(map[uint64]bool), deaf: make(map[uint64]bool)}
}

// pick returns the zero value if no member is alive.
func (r *rotation) pick(peers *wiring.GossipPeers) (best wiring.GossipPeer) {
	isGone := func(instance uint64, _ bool) bool { return !peers.ByInstance[instance].IsAlive }
	maps.DeleteFunc(r.avoided, isGone)
	maps.DeleteFunc(r.deaf, isGone)
	bestRank := -1
	for instance, peer := range peers.ByInstance { // in random order
		rank := 0
		for _, isGood := range []bool{!r.deaf[instance], !r.avoided[instance], !peer.IsOutdated, instance == r.last, peer.IsHome} {
			rank *= 2
			if isGood {
				rank++
			}
		}
		if peer.IsAlive && rank > bestRank {
			best, bestRank = peer, rank
		}
	}
	if r.avoided[best.Instance] || best.IsOutdated {
		clear(r.avoided) // all have been tried
	}
	r.last = best.Instance
	return best
}

// prefer makes the member with the given instance the next choice, if it is alive.
func (r *rotation) prefer(instance uint64) {
	r.last = instance
	delete(r.avoided, instance)
	delete(r.deaf, instance)
}

func (r *rotation) avoid(peer wiring.GossipPeer) { r.avoided[peer.Instance], r.last = true, 0 }

// noteResult records the result of a call to peer.
func (r *rotation) noteResult(peer wiring.GossipPeer, err error) {
	r.deaf[peer.Instance] = errors.Is(err, wiring.ErrNoConsumer)
	if err != nil {
		r.avoid(peer)
	}
}

// hasBroadcaster reports whether a live member, or a live home if onlyHomes is set, may have a Broadcaster.
func (r *rotation) hasBroadcaster(peers *wiring.GossipPeers, onlyHomes bool) bool {
	for instance, peer := range peers.ByInstance {
		if peer.IsAlive && !r.deaf[instance] && (peer.IsHome || !onlyHomes) {
			return true
		}
	}
	return false
}
