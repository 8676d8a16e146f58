package unicast

import (
	"errors"
	"sync"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/lru"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// lossyPeers is of how many nodes at least it is known what was lost for them, and of as
// many what they sent in vain.
const lossyPeers = 512

// losses counts the pushes that were lost or dropped without an error to their sender. Senders have a
// map of their own, so that invented names cannot evict the counts of receivers.
type losses struct {
	mu   sync.Mutex
	all  LostPushes // for all receivers
	to   lru.Map[string, *LostPushes]
	from lru.Map[string, *DroppedPushes]
}

// lost counts pushes that were accepted for node and will not get out, because of cause.
func (l *losses) lost(node string, cause error, messages, bytes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, sum := range []*LostPushes{&l.all, ofPeer(&l.to, node)} {
		switch {
		case errors.Is(cause, ErrClosed):
			sum.Closed += uint64(messages)
		case peer.IsGone(cause):
			sum.NodeGone += uint64(messages)
		default:
			sum.ConnectionLost += uint64(messages)
		}
		sum.Bytes += uint64(bytes)
	}
}

// dropped has count count a push that arrived from node.
func (l *losses) dropped(node string, count func(*DroppedPushes)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	count(ofPeer(&l.from, node))
}

// became counts a push whose end was s.
func (d *DroppedPushes) became(s codec.Status) {
	switch s {
	case codec.StatusNoHandler:
		d.NoListener++
	case codec.StatusBusy:
		d.Busy++
	case codec.StatusWrongNode:
		d.WrongNode++
	case codec.StatusUnproven:
		d.Unproven++
	case codec.StatusForbidden:
		d.Forbidden++
	default:
		d.HandlerFailed++
	}
}

// ofPeer returns what is counted for node.
func ofPeer[V any](peers *lru.Map[string, *V], node string) *V {
	v, known := peers.Get(node, lossyPeers)
	if !known {
		v = new(V)
		peers.Put(node, v, lossyPeers)
	}
	return v
}

// sum is what was lost on its way out so far.
func (l *losses) sum() LostPushes {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.all
}

// addTo writes what is known of each node to peers.
func (l *losses) addTo(peers map[string]PeerStats) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for node, lost := range l.to.All() {
		s := peers[node]
		s.Node, s.PushesLost = node, *lost
		peers[node] = s
	}
	for node, dropped := range l.from.All() {
		s := peers[node]
		s.Node, s.PushesDropped = node, *dropped
		peers[node] = s
	}
}
