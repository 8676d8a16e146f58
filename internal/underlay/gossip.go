package underlay

import "github.com/parley-mesh/parley/internal/await"

// Package cluster replaces these functions. For a value that is not its own they do what they do here.
var (
	// RhythmOf returns the rhythm of a *cluster.Node, for the periodic work of its other parts.
	RhythmOf = func(node any) await.Rhythm { return await.NewRhythm() }

	// NetworkOf returns the network that [Cluster] has given a *cluster.Node, or nil for that of the system.
	NetworkOf = func(node any) Network { return nil }

	// SetGossipDigest gives a *cluster.Node a digest of the state of its gossip consumer, which is attached. Nodes
	// with equal digests need not exchange states. digest returns 0 for an empty state, and must not block.
	SetGossipDigest = func(node any, digest func() uint64) {}

	// KeyNews returns a channel that is closed when a *cluster.Keyring has changed, or has failed to open a packet.
	KeyNews = func(ring any) <-chan struct{} { return nil }
)
