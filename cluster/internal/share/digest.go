package share

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// Digests go at the pace of memberlist's probes, in a packet of their own. In the probes themselves, earlier releases
// would take them for damage; leaves have no probes; and the few nodes of a large cluster that share a state would
// seldom probe each other.

const (
	// maxArrived bounds the packets of digests that wait. More are dropped, as by a network.
	maxArrived = 256

	// A quiet state is shown in the first eagerRounds that find a peer, since a peer answers only a joiner
	// that it lists. After that it is shown once in quietRounds.
	eagerRounds = 10
	quietRounds = 20

	// nudges is the number of peers that a node shows its digest to when a repair has brought news. Those that lack
	// the news fetch it and do the same, so it crosses a healed partition in a few steps.
	nudges = 4

	// maxNudgedLeaves bounds the leaves that then fetch from a member at the same moment. Further ones wait for their rounds.
	maxNudgedLeaves = 32
)

// HandleDigests takes the payload of a user message. It does not wait.
func (s *Sharer) HandleDigests(payload []byte) error {
	d, err := wire.ParseDigests(payload)
	if err == nil && (d.Purpose > wire.Reply || len(s.reportsIn(d)) > 0) {
		s.beginComparing() // a node without states must answer farewells too
		select {
		case s.arrived <- d:
		default:
			// The queue is full. The peer sends again in a later round.
		}
	}
	return err
}

func (s *Sharer) beginComparing() { s.comparing.Do(func() { s.tasks.Start(s.compareRegularly) }) }

// compareRegularly sends and takes digests until the Sharer closes.
func (s *Sharer) compareRegularly() {
	next := time.After(rand.N(s.interval))
	var membersChanged <-chan struct{} // ends the wait of a node that is alone
	var activity <-chan struct{}       // ends the long pause of quiet states
	var quietDue time.Time
	sent := 0 // rounds that have found a peer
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
			// Rounds follow each other anyway, so no event needs to start one.
			membersChanged, activity = nil, nil
		case !slices.ContainsFunc(s.all(), (*Shared).hasPeers):
			// There is nobody to show anything to, until a member or a state changes.
			next = nil
			continue
		case sent < eagerRounds:
			// All states are quiet, but the peers may not list this node yet.
			membersChanged, activity = nil, nil
		default:
			// All states are quiet. Only a change of one ends the long pause.
			membersChanged = nil
			pause = time.Until(quietDue)
		}
		next = time.After(pause)
	}
}

// Invalidate says that a reserved state may have changed without a write or merge. That outdates its cached digest,
// by which the next round would still take it for quiet.
func (s *Sharer) Invalidate() {
	for _, sh := range s.all() {
		if IsReserved(sh.name) {
			sh.noteChange(0)
		}
	}
}

// needsRounds holds for a user's state even without peers, since its owner may change its size without a word.
func (sh *Shared) needsRounds() bool { return !IsReserved(sh.name) || !sh.isQuiet() && sh.hasPeers() }

func (sh *Shared) hasPeers() bool { return len(sh.peers()) > 0 }

func (s *Sharer) handlePacket(d wire.Digests) {
	switch d.Purpose {
	case wire.Regular, wire.Reply:
		s.compare(d)
	case wire.Farewell:
		s.answerFarewell(d)
	default:
		// An answer to this node's farewell.
		s.farewells.handleAnswers(d)
	}
}

// roundDelay returns the time to the next round. A leaf spares its link.
func (s *Sharer) roundDelay() time.Duration {
	if s.cluster.Self("").Leaf {
		return pace.Jitter(2 * s.interval)
	}
	return pace.Jitter(s.interval)
}

// isQuiet reports whether a state is shown only now and then: a reserved one that is empty, and the charter. Every
// node has that, and learns by other ways that it has missed a revocation.
func (sh *Shared) isQuiet() bool {
	return IsReserved(sh.name) && (sh.name == CharterState || sh.lastMeasurement().digest == 0)
}

// CharterState is the name of that state.
const CharterState = wire.ReservedState + "charter"

// sendAllReports shows each state to one of its writers, in as few packets as it easily can. It reports whether it has found any.
func (s *Sharer) sendAllReports(withQuiet bool) (found bool) {
	unsent := make(map[*Shared]bool)
	for _, sh := range s.all() {
		sh.refreshSize()
		if !sh.isFilling() && (withQuiet || !sh.isQuiet()) {
			unsent[sh] = true
		}
	}
	for first := range unsent { // in random order, and without those that are deleted meanwhile
		to, ok := first.peers().anyWriter()
		if !ok {
			continue
		}
		found = true
		if to.SavesPower {
			// So do all other writers. They show their digests to a member that writes, which finds the same
			// differences. A reader has to ask, and does so seldom.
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

// sendReports sends reports, in as many packets as they need.
func (s *Sharer) sendReports(to wire.Instance, reports []report, purpose wire.Purpose) {
	for len(reports) > 0 {
		d := wire.Digests{From: s.self, Purpose: purpose}
		for len(reports) > 0 {
			more := reports[0].addedTo(d)
			if more.Pairs() > wire.MaxDigests { // never with the first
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

// reportsIn returns what a packet says of this node's states. A digest beside a tally is only for earlier releases.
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

// compare acts on a peer's packet. Nobody knows which of two different states lacks something, so both are told.
func (s *Sharer) compare(d wire.Digests) {
	var replies, questions []report
	for sh, theirs := range s.reportsIn(d) {
		if sh.isFilling() {
			continue
		}
		switch {
		case theirs.tally != nil:
			replies = append(replies, sh.compareTally(d.From, *theirs.tally))
		case d.Purpose == wire.Regular && sh.counts() && !sh.isAtRest(d.From.ID):
			// A peer that counts replies with its tally. Any other replies with its digest, which must then do.
			questions = append(questions, report{digest: sh.digest(), tally: sh.tallyFor(d.From.ID)})
		case sh.compareDigest(d.From, theirs.digest.Sum):
			replies = append(replies, report{digest: sh.digest()})
		}
	}
	// A reply gets none, or two nodes that differ would never stop.
	if d.Purpose == wire.Regular {
		s.sendReports(d.From, replies, wire.Reply)
		s.sendReports(d.From, questions, wire.Regular)
	}
}

func (sh *Shared) reportTo(peer Peer) {
	sh.sharer.sendReports(peer.address(), []report{sh.reportFor(peer.Instance)}, wire.Regular)
}

// nudge shows the state to a few writers at once.
func (sh *Shared) nudge() {
	for _, peer := range sh.SomeWriters(nudges) {
		sh.reportTo(peer)
	}
}

// nudgeLeaves shows the state to the leaves that get their changes from this node. They have missed what it has
// missed, and would otherwise learn of that only in their own slow rounds.
func (sh *Shared) nudgeLeaves() {
	leaves := sh.peers().leavesServedBy(sh.sharer.cluster.Self(sh.name))
	for _, leaf := range leaves[:min(len(leaves), maxNudgedLeaves)] {
		sh.reportTo(leaf)
	}
}
