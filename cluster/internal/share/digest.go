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
)

// HandleDigests takes the payload of a frame. It does not wait.
func (s *Sharer) HandleDigests(payload []byte) error {
	d, err := wire.ParseDigests(payload)
	if err == nil && slices.ContainsFunc(d.States, func(state wire.Digest) bool { return s.byID(state.ID) != nil }) {
		select {
		case s.arrived <- d:
		default:
		}
	}
	return err
}

// compareRegularly sends and takes digests until the Sharer closes.
func (s *Sharer) compareRegularly() {
	next := time.NewTimer(rand.N(s.interval))
	defer next.Stop()
	rounds := 0 // without those that have found no peer
	for {
		select {
		case d := <-s.arrived:
			s.compare(d)
		case <-next.C:
			withQuiet := rounds < eagerRounds || rounds%quietRounds == 0
			sent := s.showAll(withQuiet)
			if sent || !withQuiet {
				rounds++
			}
			next.Reset(s.pause())
		case <-s.ctx.Done():
			return
		}
	}
}

// pause returns the time to the next round. A leaf spares its link.
func (s *Sharer) pause() time.Duration {
	if s.cluster.Self("").Leaf {
		return pace.Jitter(2 * s.interval)
	}
	return pace.Jitter(s.interval)
}

// isQuiet reports whether a state is shown only now and then: a reserved one that is empty, and the charter. Every
// node has that, and learns by other ways that it has missed a revocation.
func (sh *Shared) isQuiet(m measurement) bool {
	return IsReserved(sh.name) && (m.digest == 0 || sh.name == CharterState)
}

// CharterState is the name of that state.
const CharterState = wire.ReservedState + "charter"

// showAll sends the digest of each state to one of its writers, in as few packets as it easily can. It reports
// whether it has sent any.
func (s *Sharer) showAll(withQuiet bool) (sent bool) {
	digests := make(map[*Shared]uint64)
	for _, sh := range s.all() {
		if m, ok := sh.measure(); ok && (withQuiet || !sh.isQuiet(m)) {
			digests[sh] = m.digest
		}
	}
	for first := range digests { // in random order, and without those that are deleted meanwhile
		to, ok := first.peers().anyWriter()
		if !ok {
			continue
		}
		states := []wire.Digest{{ID: first.id, Sum: digests[first]}}
		delete(digests, first)
		for sh, digest := range digests {
			if len(states) < wire.MaxDigests && sh.peers().hasWriter(to.Instance) {
				states = append(states, wire.Digest{ID: sh.id, Sum: digest})
				delete(digests, sh)
			}
		}
		s.show(wire.Instance{Name: to.Name, ID: to.Instance}, states, false)
		sent = true
	}
	return sent
}

func (s *Sharer) show(to wire.Instance, states []wire.Digest, isReply bool) {
	d := wire.Digests{From: s.self, IsReply: isReply, States: states}
	s.cluster.SendPacket(to, wire.Frame(wire.FrameDigests, d.Append(nil)))
}

// compare acts on a peer's digests. Nobody knows which of two different states lacks something, so both are told.
func (s *Sharer) compare(d wire.Digests) {
	var differing []wire.Digest
	for _, theirs := range d.States {
		sh := s.byID(theirs.ID)
		if sh == nil {
			continue
		}
		m, ok := sh.measure()
		if !ok {
			continue
		}
		if m.digest == theirs.Sum {
			sh.noteEqual(m, sh.peers().hasWriter(d.From.ID))
			continue
		}
		differing = append(differing, wire.Digest{ID: sh.id, Sum: m.digest})
		if peer, ok := s.cluster.Find(sh.name, d.From); ok && peer.Writes && !sh.includes(theirs.Sum) {
			sh.suggest(rumour{peer, theirs.Sum})
		}
	}
	if len(differing) > 0 && !d.IsReply {
		s.show(d.From, differing, true)
	}
}

// nudge shows a digest to a few writers at once.
func (sh *Shared) nudge(digest uint64) {
	for _, to := range sh.SomeWriters(nudges) {
		sh.sharer.show(wire.Instance{Name: to.Name, ID: to.Instance}, []wire.Digest{{ID: sh.id, Sum: digest}}, false)
	}
}
