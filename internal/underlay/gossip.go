package underlay

import "github.com/parley-mesh/parley/internal/await"

// RhythmOf returns the rhythm of a *cluster.Node, for the periodic work of its other parts. Package cluster sets it.
var RhythmOf func(node any) await.Rhythm

// Package cluster replaces these functions. For a value that is not its own they do what they do here.
var (
	// SetGossipDigest gives a *cluster.Node a digest of the state of its gossip consumer, which is attached. Nodes
	// with equal digests need not exchange states. digest returns 0 for an empty state, and must not block.
	SetGossipDigest = func(node any, digest func() uint64) {}

	// KeyNews returns a channel that is closed when a *cluster.Keyring has changed, or has failed to open a packet.
	KeyNews = func(ring any) <-chan struct{} { return nil }
)
