package cluster

import (
	"bytes"
	"encoding/binary"
	"log/slog"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// A node that is too old is refused wherever it shows its version: in a state exchange that it sends (package mlnet),
// in an alive message, and on a control connection. A member at commit 7218594 still admits such a node, so exchanges
// with that member succeed, and only the old node's entry is dropped.

// maxTooOld is how many refused instances a node remembers, at least.
const maxTooOld = 1024

func tooOldError(r *roster.Record) *wire.TooOldError {
	return &wire.TooOldError{Name: r.Name, ID: r.Instance}
}

// refuseTooOld reports the refusal of an instance in the status report and once in the log. It unlists the instance if
// its signed record has already arrived.
func (n *Node) refuseTooOld(err *wire.TooOldError) {
	key := roster.Key(err.Name, err.ID)
	n.count(&n.stats.Rejected.Protocol)
	n.verifier.listRejection(Rejection{Name: err.Name, Cause: wiretext.CauseTooOld, Reason: wire.TextTooOld})
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, isRepeated := n.tooOld.Get(key, maxTooOld); !isRepeated {
		n.tooOld.Put(key, struct{}{}, maxTooOld)
		n.quiet.Line("too old "+err.Name, slog.LevelWarn, "refused a node that is too old", "peer", err.Name, "err", err)
	}
	if !n.isTooOldLocked(key) {
		return
	}
	n.liveness.stopLocked(&roster.Record{Name: err.Name, Key: key})
	if r := n.table.Get(key); r.Alive() && !n.presence.reliesOnHomesLocked(r) {
		unlisted := r.With(roster.Failed)
		unlisted.Forgotten = true
		n.storeLocked(unlisted)
	}
}

// isTooOldLocked reports whether an instance was refused, and has never shown a supported version. Versions are not
// signed, so without the second condition anyone with the gossip key could evict a member. n.mu is held.
func (n *Node) isTooOldLocked(key string) bool {
	_, wasRefused := n.tooOld.Peek(key)
	r := n.table.Get(key)
	return wasRefused && key != n.key && (r == nil || !r.Gossiped)
}

func (a nodeAPI) IsOutdated(node string) bool { return isOutdated(a.current(node)) }

// isOutdated reports whether r, which may be nil, is the record of a node at commit 7218594.
func isOutdated(r *roster.Record) bool {
	return r != nil && bytes.Contains(r.Raw, binary.BigEndian.AppendUint64([]byte{protocol.OutdatedEpochType}, r.Epoch))
}

// tooOldSeedError is the join error for a seed that is too old. It matches ErrRefused.
type tooOldSeedError struct{ *wire.TooOldError }

func (e tooOldSeedError) Error() string { return "responded, but " + e.TooOldError.Error() }
func (e tooOldSeedError) Unwrap() error { return ErrRefused }
