package wiring

import (
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
)

// oldHeaderBytes is the value of codec.MaxHeaderBytes at commit 7218594.
const oldHeaderBytes = 1 << 10

// LargeHeaderSpace is the part of SizeLimited.MaxReserved that only a message with large headers may use. A node at
// commit 7218594 with the same settings does not accept it, so batches and replies must leave it empty.
const LargeHeaderSpace = codec.MaxHeaderBytes - oldHeaderBytes

// A VersionChecker knows the versions of other nodes from gossip.
type VersionChecker interface {
	// IsOutdated reports whether node is known to run commit 7218594.
	IsOutdated(node string) bool
}

func VersionCheckerOf(directory any) VersionChecker {
	return resolve[VersionChecker](directory, standalone{})
}

func (standalone) IsOutdated(string) bool { return false }

// CheckHeaders returns the reason why Headers.Set has rejected a header of h, or nil. Such headers must not be sent.
func CheckHeaders(h codec.Headers) error { return friend.Copy(h).Rejected }

// CheckHeadersFor returns an error if node is too old to accept h.
func CheckHeadersFor(versions VersionChecker, node string, h codec.Headers) error {
	if h.Size() <= oldHeaderBytes {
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
