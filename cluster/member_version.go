package cluster

import (
	"bytes"
	"encoding/binary"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// A node that is too old is refused wherever it shows its version: in a state exchange that it sends (package mlnet),
// in an alive message, and on a control connection. A member at commit 7218594 still admits such a node, so exchanges
// with that member succeed, and only the old node's entry is dropped.

func tooOldError(r *roster.Record) *wire.TooOldError {
	return &wire.TooOldError{Name: r.Name, ID: r.Instance}
}

func (n *Node) refuseTooOld(err *wire.TooOldError) {
	n.count(&n.stats.Rejected.Protocol)
	n.verifier.listRejection(Rejection{Name: err.Name, Cause: wiretext.CauseTooOld, Reason: wire.TextTooOld})
	n.liveness.RefuseTooOld(err)
}

func (a nodeAPI) IsOutdated(node string) bool { return isOutdated(a.roster.Current(node)) }

// isOutdated reports whether r, which may be nil, is the record of a node at commit 7218594.
func isOutdated(r *roster.Record) bool {
	return r != nil && bytes.Contains(r.Raw, binary.BigEndian.AppendUint64([]byte{protocol.OutdatedEpochType}, r.Epoch))
}

// tooOldSeedError is the join error for a seed that is too old. It matches ErrRefused.
type tooOldSeedError struct{ *wire.TooOldError }

func (e tooOldSeedError) Error() string { return "responded, but " + e.TooOldError.Error() }
func (e tooOldSeedError) Unwrap() error { return ErrRefused }
