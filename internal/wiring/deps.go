package wiring

import (
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/underlay"
)

// Node is what a *cluster.Node offers to the parts that run on it.
type Node interface {
	// Network returns the node's network, or nil for the system's.
	Network() underlay.Network
	// Ticker returns the schedule on which periodic work shares its wake-ups.
	Ticker() await.AlignedTicker
}

// NodeOf returns the Node behind a directory, or defaults if the directory is a user's own.
func NodeOf(directory any) Node {
	if n, ok := friend.As[Node](directory); ok {
		return n
	}
	return standalone{}
}

type standalone struct{}

func (standalone) Network() underlay.Network   { return nil }
func (standalone) Ticker() await.AlignedTicker { return await.NewAlignedTicker() }

// GossipDigester is the internal API with which a *cluster.Node skips state exchanges between nodes that agree.
type GossipDigester interface {
	friend.Owned

	// SetGossipDigest sets the function that summarizes the state of the attached gossip consumer.
	// digest returns 0 for an empty state, and must not block.
	SetGossipDigest(digest func() uint64)
}

// KeyWatcher is the internal API of a *cluster.Keyring.
type KeyWatcher interface {
	friend.Owned

	// KeysChanged returns a channel that is closed when the keys change, or when none of them decrypts a packet.
	KeysChanged() <-chan struct{}
}
