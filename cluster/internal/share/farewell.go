package share

import (
	"maps"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// A farewell is a packet in which a leaving node asks a writer two things: whether the writer is staying, and whether
// it has the leaving node's data. Most shutdowns need only that one round trip. Otherwise, the answers show which peer
// to hand the state over to.

// farewells batches outgoing farewell packets, and routes each answer to the search that is waiting for it.
type farewells struct {
	mu       sync.Mutex
	searches map[*search]bool
	unsent   map[wire.Instance][]report
}

type answer struct {
	from    wire.Instance
	purpose wire.Purpose
}

func (f *farewells) listen(s *search) (stop func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.searches[s] = true
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.searches, s)
	}
}

// sendFarewell queues a farewell briefly, so that the farewells of all states can share packets.
func (s *Sharer) sendFarewell(to Peer, r report) {
	f := &s.farewells
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.unsent) == 0 {
		s.tasks.Start(s.flushFarewells)
	}
	f.unsent[to.address()] = append(f.unsent[to.address()], r)
}

func (s *Sharer) flushFarewells() {
	await.Sleep(s.ctx, time.Millisecond)
	f := &s.farewells
	f.mu.Lock()
	unsent := maps.Clone(f.unsent)
	clear(f.unsent)
	f.mu.Unlock()
	for to, reports := range unsent {
		s.sendReports(to, reports, wire.Farewell)
	}
}

// farewell returns the report that describes the data that must survive this node's departure.
func (sh *Shared) farewell(m measurement, writers ring) report {
	r := report{digest: &wire.Digest{ID: sh.id, Sum: m.digest}}
	if sh.usesTallies() {
		r.tally = &wire.Tally{ID: sh.id, Counts: sh.ledger.orphans(sh.sharer.self.ID, writers.hasWriter)}
	}
	return r
}

func (s *Sharer) answerFarewell(d wire.Digests) {
	reports := s.reportsIn(d)
	answers := make(map[wire.Purpose][]report)
	for _, digest := range d.States {
		purpose := wire.Declines
		if sh := s.byID(digest.ID); sh != nil {
			purpose = sh.judgeFarewell(digest.Sum, reports[sh].tally)
		}
		answers[purpose] = append(answers[purpose], report{digest: &digest})
	}
	for purpose, reports := range answers {
		s.sendReports(d.From, reports, purpose)
	}
}

func (sh *Shared) judgeFarewell(digest uint64, tally *wire.Tally) wire.Purpose {
	purpose := wire.Lacks
	if sh.includes(digest) {
		purpose = wire.Keeps
	} else if tally != nil && sh.CaughtUp() && sh.ledger.includes(tally.Counts) {
		// The digests differ, as is normal for a busy state, but this node has every change that the tally counts.
		purpose = wire.Covers
	}
	if sh.isLeaving.Load() { // checked last, in case this node started leaving during the comparison
		return wire.Declines
	}
	return purpose
}

// handleAnswers passes answers to the matching searches without blocking. A search that misses an answer asks again.
func (f *farewells) handleAnswers(d wire.Digests) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for s := range f.searches {
		for _, digest := range d.States {
			if digest != *s.farewell.digest {
				// The answer concerns another state, or another version of it.
				continue
			}
			select {
			case s.answers <- answer{d.From, d.Purpose}:
			default:
			}
		}
	}
}
