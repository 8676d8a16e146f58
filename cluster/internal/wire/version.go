package wire

import "github.com/parley-mesh/parley/internal/protocol"

// A node's version shows in two places: members gossip their maximum delegate version, and both ends of a control
// connection announce their [Level]. A signed record distinguishes only commit 7218594 from later ones; see
// [protocol.EpochType].

// IsTooOld reports whether a member with the given maximum delegate version is older than commit 7218594.
func IsTooOld(delegateMax byte) bool { return delegateMax < protocol.GossipVersion }

// TextTooOld follows the node's name in a [TooOldError].
const TextTooOld = "runs Parley 0.5 or older; upgrade it through commit 7218594, or by stopping the whole cluster"

// TooOldError refuses an instance that is older than commit 7218594.
type TooOldError struct{ Instance }

func (e *TooOldError) Error() string { return e.Name + " " + TextTooOld }
