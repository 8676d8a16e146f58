package share

import (
	"maps"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// A farewell is a packet that asks a writer whether it stays, and whether it has a state. Most stops need no more than
// that one round trip, and the others learn where an offer is worth its connection.

// farewells connects the searches for recipients with their packets.
type farewells struct {
	mu       sync.Mutex
	searches map[*search]bool
	unsent   map[wire.Instance][]report
}

// answer is what a writer has said to a farewell.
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

// sendFarewell lets the farewells of all states share their packets.
func (s *Sharer) sendFarewell(to Peer, r report) {
	f := &s.farewells
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.unsent) == 0 {
		// The first farewell starts the short wait for the others.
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

// farewell describes what this node must not take with it.
func (sh *Shared) farewell(m measurement, writers ring) report {
	r := report{digest: &wire.Digest{ID: sh.id, Sum: m.digest}}
	if sh.counts() {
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
		// The digests differ, as those of a busy state do, but this node has every change that the tally counts.
		purpose = wire.Covers
	}
	if sh.isLeaving.Load() { // last, as in sendVerdict
		return wire.Declines
	}
	return purpose
}

// handleAnswers does not wait. A search that misses an answer asks again.
func (f *farewells) handleAnswers(d wire.Digests) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for s := range f.searches {
		for _, digest := range d.States {
			if digest != *s.farewell.digest {
				// The answer is about another state, or another version of it.
				continue
			}
			select {
			case s.answers <- answer{d.From, d.Purpose}:
			default:
			}
		}
	}
}
