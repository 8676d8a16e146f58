package trust

import (
	"encoding/binary"
	"errors"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// A leaf receives charter changes over its existing control connections to its homes, so a change costs it no
// handshake. This exchange is called a link. link_leaf.go implements the leaf's side, and link_home.go the home's.
//
// Both sides announce their position, a summary of their state, initially and after each change. A leaf that is behind
// requests the change from one home, and confirms it by announcing its new position. If a small delta is not enough,
// the leaf starts a greeting.
//
// The first byte of a message is its kind. Readers ignore unknown kinds, and bytes after a position.
const (
	msgPosition = 1 // the sender's position
	msgRequest  = 2 // from the leaf: requests an update from the given position
	msgUpdate   = 3 // from the home: a charter.Bundle in JSON, or nothing if the leaf must start a greeting instead
)

// maxLinkUpdate limits the size of a msgUpdate, because a home may buffer one for every leaf at the same time. Larger
// updates use a greeting, which has a memory budget.
const maxLinkUpdate = 64 << 10

// position summarizes the part of a charter.State that leaves need. It is encoded as the stamp (8 bytes, big endian),
// the digest (32), the essentials (8) and flags (1). The lowest bit of the flags is lacksKey.
type position struct {
	stamp      charter.Stamp
	digest     charter.Digest
	essentials charter.ID
	lacksKey   bool
}

const positionSize = 8 + 32 + 8 + 1

func positionOf(s *charter.State) position {
	return position{s.Charter().Stamp, s.Digest(), s.EssentialsDigest(), s.LacksGossipKey()}
}

func (p position) message(kind byte) []byte {
	b := binary.BigEndian.AppendUint64([]byte{kind}, uint64(p.stamp))
	b = append(append(b, p.digest[:]...), p.essentials[:]...)
	if p.lacksKey {
		return append(b, 1)
	}
	return append(b, 0)
}

var errLinkMessage = errors.New("its message about the charter is truncated")

func parseLinkMessage(b []byte) (kind byte, p position, err error) {
	if len(b) == 0 {
		return 0, p, errLinkMessage
	}
	kind, b = b[0], b[1:]
	if kind != msgPosition && kind != msgRequest {
		return kind, p, nil
	}
	if len(b) < positionSize {
		return kind, p, errLinkMessage
	}
	return kind, position{charter.Stamp(binary.BigEndian.Uint64(b)), charter.Digest(b[8:]), charter.ID(b[40:]), b[48]&1 != 0}, nil
}

// mayAddTo reports whether a node at position p probably has updates for a node at position other. If p is on the older
// branch of a fork, it returns false; a later greeting delivers that branch.
func (p position) mayAddTo(other position) bool {
	if p.digest != other.digest {
		return p.stamp > other.stamp
	}
	return p.essentials != other.essentials || other.lacksKey && !p.lacksKey
}

func (p position) confirms(digest charter.Digest) bool { return p.digest == digest && !p.lacksKey }
