package share

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// Digests are sent at the rate of memberlist's probes, but in separate packets. Piggybacking them would not work:
// leaves send no probes, and in a large cluster, the few nodes that share a state rarely probe each other.

const (
	// maxArrived limits the queued digest packets. Further ones are dropped, as the network might do.
	maxArrived = 256

	// The digest of a quiet state (see isQuiet) is sent once every quietRounds rounds. It is also sent in each of the
	// first eagerRounds rounds that find a peer, because a peer replies only once this node is in its member list.
	eagerRounds = 10
	quietRounds = 20

	// nudges is the number of peers to which a node sends its digest after a repair has fetched new data. Peers that
	// lack the data fetch it and send their own digests, so the data spreads in a few steps after a partition heals.
	nudges = 4

	// maxNudgedLeaves limits the leaves that nudgeLeaves notifies, since they all fetch from this member at once. The
	// others catch up in their own digest rounds.
	maxNudgedLeaves = 32
)

// HandleDigests handles the payload of a wire.MsgDigests without blocking.
func (s *Sharer) HandleDigests(payload []byte) error {
	d, err := wire.ParseDigests(payload)
	if err == nil && (d.Purpose > wire.Reply || len(s.reportsIn(d)) > 0) {
		s.beginComparing() // even a node without states must answer a peer that is leaving
		select {
		case s.arrived <- d:
		default:
			// The queue is full. The peer sends again in a later round.
		}
	}
	return err
}

func (s *Sharer) beginComparing() { s.comparing.Do(func() { s.tasks.Start(s.compareRegularly) }) }

func (s *Sharer) compareRegularly() {
	next := time.After(rand.N(s.interval))
	var membersChanged <-chan struct{} // wakes a node that has no peers
	var activity <-chan struct{}       // interrupts the long interval of quiet states
	var quietDue time.Time
	sent := 0 // number of rounds that found a peer
	for {
		select {
		case d := <-s.arrived:
			s.handlePacket(d)
			continue
		case <-membersChanged:
		case <-activity:
		case <-next:
		case <-s.ctx.Done():
			return
		}
		membersChanged = s.cluster.Changed()
		activity = s.activity.Next()
		withQuiet := sent < eagerRounds || !time.Now().Before(quietDue)
		if withQuiet {
			quietDue = time.Now().Add(s.cluster.IdleDelay(quietRounds * s.roundDelay()))
		}
		if s.sendAllReports(withQuiet) {
			sent++
		}
		pause := s.roundDelay()
		if sent >= eagerRounds {
			pause = s.cluster.IdleDelay(pause)
		}
		switch {
		case slices.ContainsFunc(s.all(), (*Shared).needsRounds):
			// Rounds run regularly anyway, so no event needs to trigger one.
			membersChanged, activity = nil, nil
		case !slices.ContainsFunc(s.all(), (*Shared).hasPeers):
			next = nil
			continue
		case sent < eagerRounds:
			// All states are quiet, but the peers may not list this node yet.
			membersChanged, activity = nil, nil
		default:
			membersChanged = nil
			pause = time.Until(quietDue)
		}
		next = time.After(pause)
	}
}

// Invalidate reports that a reserved state may have changed without a write or merge. It discards the cached digests,
// so that the next round does not mistake the state for an empty one.
func (s *Sharer) Invalidate() {
	for _, sh := range s.all() {
		if IsReserved(sh.name) {
			sh.noteChange(0)
		}
	}
}

// needsRounds reports whether the state needs regular digest rounds. An application's state always does, even without
// peers, because each round also refreshes its size, which can change without notice.
func (sh *Shared) needsRounds() bool { return !IsReserved(sh.name) || !sh.isQuiet() && sh.hasPeers() }

func (sh *Shared) hasPeers() bool { return len(sh.peers()) > 0 }

func (s *Sharer) handlePacket(d wire.Digests) {
	switch d.Purpose {
	case wire.Regular, wire.Reply:
		s.compare(d)
	case wire.Farewell:
		s.answerFarewell(d)
	default:
		// The packet answers this node's farewell.
		s.farewells.handleAnswers(d)
	}
}

// roundDelay returns the time until the next round. A leaf uses twice the interval, to save bandwidth.
func (s *Sharer) roundDelay() time.Duration {
	if s.cluster.Self("").Leaf {
		return pace.Jitter(2 * s.interval)
	}
	return pace.Jitter(s.interval)
}

// isQuiet reports whether a state's digest is sent only occasionally. That applies to an empty reserved state, and to
// the charter, since every node has other ways to detect a missed revocation.
func (sh *Shared) isQuiet() bool {
	return IsReserved(sh.name) && (sh.name == CharterState || sh.lastMeasurement().digest == 0)
}

const CharterState = wire.ReservedState + "charter"

// sendAllReports sends a report on each state to one of its writers, combining reports into few packets. It returns
// whether it found any writer.
func (s *Sharer) sendAllReports(withQuiet bool) (found bool) {
	unsent := make(map[*Shared]bool)
	for _, sh := range s.all() {
		sh.refreshSize()
		if !sh.isFilling() && (withQuiet || !sh.isQuiet()) {
			unsent[sh] = true
		}
	}
	for first := range unsent { // random order; skips the states that the loop has already deleted
		to, ok := first.peers().anyWriter()
		if !ok {
			continue
		}
		found = true
		if to.SavesPower {
			// anyWriter picks a power-saving peer only if all writing peers save power. If this node is a writer, those
			// peers send their digests to it, so it need not wake them. A read-only node must contact them, but does so
			// rarely.
			if withQuiet && !s.cluster.Self(first.name).Writes {
				first.reportTo(to)
			}
			continue
		}
		var reports []report
		for sh := range unsent {
			if sh.peers().hasWriter(to.Instance) {
				reports = append(reports, sh.reportFor(to.Instance))
				delete(unsent, sh)
			}
		}
		s.sendReports(to.address(), reports, wire.Regular)
	}
	return found
}

func (s *Sharer) sendReports(to wire.Instance, reports []report, purpose wire.Purpose) {
	for len(reports) > 0 {
		d := wire.Digests{From: s.self, Purpose: purpose}
		for len(reports) > 0 {
			more := reports[0].addedTo(d)
			if more.Pairs() > wire.MaxDigests { // never true for the first report
				break
			}
			d, reports = more, reports[1:]
		}
		s.cluster.SendPacket(to, wire.UserMsg(wire.MsgDigests, d.Append(nil)))
	}
}

func (r report) addedTo(d wire.Digests) wire.Digests {
	if r.digest != nil {
		d.States = append(d.States, *r.digest)
	}
	if r.tally != nil {
		d.Tallies = append(d.Tallies, *r.tally)
	}
	return d
}

// reportsIn returns a packet's reports on this node's states. If a state has both a tally and a digest, it uses the
// tally.
func (s *Sharer) reportsIn(d wire.Digests) map[*Shared]report {
	reports := make(map[*Shared]report)
	for _, digest := range d.States {
		reports[s.byID(digest.ID)] = report{digest: &digest}
	}
	for _, tally := range d.Tallies {
		reports[s.byID(tally.ID)] = report{tally: &tally}
	}
	delete(reports, nil)
	return reports
}

// compare checks a peer's reports against this node's states. A mismatch does not show which side lacks data, so
// compare replies with this node's reports for the peer to check.
func (s *Sharer) compare(d wire.Digests) {
	var replies, questions []report
	for sh, theirs := range s.reportsIn(d) {
		if sh.isFilling() {
			continue
		}
		switch {
		case theirs.tally != nil:
			replies = append(replies, sh.compareTally(d.From, *theirs.tally))
		case d.Purpose == wire.Regular && sh.usesTallies() && !sh.isAtRest(d.From.ID):
			// The state has changed recently, so digests would differ anyway. Ask for a tally of sequence numbers
			// instead.
			questions = append(questions, report{tally: sh.tallyFor(d.From.ID)})
		case sh.compareDigest(d.From, theirs.digest.Sum):
			replies = append(replies, report{digest: sh.digest()})
		}
	}
	// Never reply to a reply, or two nodes that differ would loop forever.
	if d.Purpose == wire.Regular {
		s.sendReports(d.From, replies, wire.Reply)
		s.sendReports(d.From, questions, wire.Regular)
	}
}

func (sh *Shared) reportTo(peer Peer) {
	sh.sharer.sendReports(peer.address(), []report{sh.reportFor(peer.Instance)}, wire.Regular)
}

func (sh *Shared) nudge() {
	for _, peer := range sh.SomeWriters(nudges) {
		sh.reportTo(peer)
	}
}

// nudgeLeaves sends a report to the leaves that receive their changes from this node. They missed whatever this node
// missed, and would otherwise find out only in their own slower rounds.
func (sh *Shared) nudgeLeaves() {
	leaves := sh.peers().leavesServedBy(sh.sharer.cluster.Self(sh.name))
	for _, leaf := range leaves[:min(len(leaves), maxNudgedLeaves)] {
		sh.reportTo(leaf)
	}
}
