package wiring

import (
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// oldHeaderBytes is the value of codec.MaxHeaderBytes at commit 7218594.
const oldHeaderBytes = 1 << 10

// LargeHeaderSpace is how much codec.MaxHeaderBytes, and thus the largest body on a reserved topic, exceeds its value at commit
// 7218594. Batches and replies must leave that space empty, so that they fit such a node with the same settings.
const LargeHeaderSpace = 7 << 10

// A VersionChecker knows the versions of other nodes from gossip.
type VersionChecker interface {
	// IsOutdated reports whether node is known to run commit 7218594.
	IsOutdated(node string) bool
}

// CheckHeadersFor returns an error if node is too old to accept h.
func CheckHeadersFor(versions VersionChecker, node string, h codec.Headers) error {
	if wirefmt.HeadersSize(h) <= oldHeaderBytes {
		return nil
	}
	size := 0
	for name, value := range h.All() {
		size += len(name) + len(value)
	}
	if size <= oldHeaderBytes || !versions.IsOutdated(node) {
		return nil
	}
	return fmt.Errorf("the headers are %d bytes, and the version of Parley on %s accepts only %d; upgrade %[2]s", size, node, oldHeaderBytes)
}
