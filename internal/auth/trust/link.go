package trust

import (
	"encoding/binary"
	"errors"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// A leaf follows the charter on the control connections that it already has to its homes, so a change costs it no
// handshake. link_leaf.go has the leaf's end of such a link, and link_home.go the home's.
//
// Both ends announce their position, and again after each change. A leaf that is behind requests the change from one
// home. Its next position confirms that the change is in force. Whatever a small delta cannot settle is left to a
// greeting, which the leaf starts.
//
// The first byte of a message is its kind. Readers ignore unknown kinds, and bytes after a position.
const (
	msgPosition = 1 // a position
	msgRequest  = 2 // from the leaf: the position that the update is for
	msgUpdate   = 3 // from the home: a charter.Bundle in JSON, or nothing if the leaf must greet it instead
)

// maxLinkUpdate limits a msgUpdate, of which a home may hold one for every leaf at the same time. Compared with a larger
// update a handshake costs little, and greetings have a memory budget.
const maxLinkUpdate = 64 << 10

// position summarizes the part of a charter.State that leaves need. It is encoded as the stamp (8 bytes, big endian),
// the digest (32), the essentials (8) and flags (1), of which the lowest is lacksKey.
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

// parseLinkMessage returns the kind of a message, and its position if that kind has one.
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

// mayAddTo reports whether a node at p probably has something that a node at other lacks. It misses the older branch of
// a fork, which a greeting brings later.
func (p position) mayAddTo(other position) bool {
	if p.digest != other.digest {
		return p.stamp > other.stamp
	}
	return p.essentials != other.essentials || other.lacksKey && !p.lacksKey
}

// confirms reports whether a node at p has the given charter and its gossip key.
func (p position) confirms(digest charter.Digest) bool { return p.digest == digest && !p.lacksKey }
