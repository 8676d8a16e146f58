package share

import (
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// While changes are on their way, the digests of two nodes differ although nothing is lost. So a state shows its digest
// only at rest, and otherwise a tally of its ledger.

// uncountedTime is how long a state shows only digests after a change without a number, as earlier releases send.
const uncountedTime = time.Minute

// report is what a node shows of one state. It has a digest, a tally, or both if it asks a peer whether that counts.
type report struct {
	digest *wire.Digest
	tally  *wire.Tally
}

// stamp sets a time in sh to now.
func (sh *Shared) stamp(field *time.Time) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	*field = time.Now()
}

// usesTallies reports whether the ledger knows of all recent changes. Reserved states are small and urgent, and do without it.
func (sh *Shared) usesTallies() bool {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return !IsReserved(sh.name) && time.Since(sh.lastUncounted) >= uncountedTime
}

// isAtRest reports whether a peer should have the digest that this node knows, unless one of them has lost something.
func (sh *Shared) isAtRest(peer uint64) bool {
	sh.mu.Lock()
	hasChanged := time.Since(sh.lastChange) < lateTime
	sh.mu.Unlock()
	if hasChanged || sh.slicedFetches.Load() > 0 || sh.inbox.isBehind() || len(sh.sharer.spreader.inTransit(sh.name, peer)) > 0 {
		return false
	}
	return sh.lastMeasurement().version == sh.currentVersion()
}

func (sh *Shared) reportFor(peer uint64) report {
	if sh.usesTallies() && !sh.isAtRest(peer) {
		return report{tally: sh.tallyFor(peer)}
	}
	return report{digest: sh.digest()}
}

func (sh *Shared) digest() *wire.Digest {
	return &wire.Digest{ID: sh.id, Sum: sh.lastMeasurement().digest}
}

// tallyFor leaves out the peer's own changes, and those that this node is still sending to it.
func (sh *Shared) tallyFor(peer uint64) *wire.Tally {
	peers := sh.peers()
	counts := sh.ledger.sample(func(origin uint64) bool { return origin == sh.sharer.self.ID || peers.hasWriter(origin) })
	counts = slices.DeleteFunc(counts, func(c wire.Count) bool { return c.Origin == peer })
	underWay := sh.sharer.spreader.inTransit(sh.name, peer)
	for i, c := range counts {
		if before, ok := underWay[c.Origin]; ok {
			counts[i].Number = min(c.Number, before)
		}
	}
	return &wire.Tally{ID: sh.id, Counts: counts}
}

// compareTally acts on a peer's tally, and returns the reply.
func (sh *Shared) compareTally(from wire.Instance, theirs wire.Tally) report {
	if sh.ledger.hasLost(theirs.Counts) {
		sh.suggest(from, func() bool { return !sh.inbox.isBehind() && sh.ledger.hasLost(theirs.Counts) || sh.isAuditDue() })
	} else if sh.isAuditDue() {
		sh.suggest(from, sh.isAuditDue)
	}
	if !sh.usesTallies() {
		return report{digest: sh.digest()}
	}
	return report{tally: sh.tallyFor(from.ID)}
}

// compareDigest acts on a peer's digest, and reports whether it differs.
func (sh *Shared) compareDigest(from wire.Instance, theirs uint64) bool {
	if m := sh.lastMeasurement(); m.digest == theirs {
		// The digest shows that the peer shares the state. Asking the ring would rebuild it for each new leaf.
		if peer, ok := sh.sharer.cluster.Find(sh.name, from); ok && peer.Writes {
			sh.noteEqual(m, from.ID)
		}
		return false
	}
	// A digest that this state includes is that of a peer which lags. The reply makes that peer fetch.
	if !sh.includes(theirs) {
		sh.suggest(from, func() bool { return !sh.includes(theirs) && (!sh.inbox.isBehind() || sh.isAuditDue()) })
	}
	return true
}
