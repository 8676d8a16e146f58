package share

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

const (
	// A further writer gets an offer after each offerTime, up to maxOffers at once. One that has failed gets the next
	// after that time too, until none has answered for giveUpTime.
	offerTime  = 500 * time.Millisecond
	maxOffers  = 3
	giveUpTime = 30 * time.Second

	// witnessTime is how long a node that reaches no writer tries, if one has shown that it has the state.
	witnessTime = 2 * time.Second
)

var errNoHeir = errors.New("no other node that may write it stays")

// search looks for an heir: a writer that has all of a state, and stays. Only findHeir's goroutine uses it.
type search struct {
	state      *Shared
	witness    uint64 // see Shared.witnessOf
	begun      time.Time
	candidates map[uint64]*candidate
	results    chan offerResult
}

// candidate is a writer that has got an offer.
type candidate struct {
	Peer
	stage       stage
	hasAnswered atomic.Bool

	err         error     // of the last offer that has failed
	first, last time.Time // when offers have failed
}

type stage int

const (
	offered stage = iota
	declined
	failed
)

type offerResult struct {
	candidate *candidate
	err       error
}

// findHeir offers the state until a writer has kept it. It fails with errNoHeir if there is none to be asked.
func (sh *Shared) findHeir(ctx context.Context, m measurement) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := search{
		state: sh, witness: sh.witnessOf(m), begun: time.Now(),
		candidates: make(map[uint64]*candidate),
		results:    make(chan offerResult, maxOffers),
	}
	for {
		s.offerToNext(ctx)
		if s.isOver() {
			return s.outcome(ctx)
		}
		select {
		case r := <-s.results:
			if r.err == nil {
				return nil
			}
			if ctx.Err() != nil {
				return s.outcome(ctx)
			}
			r.candidate.note(r.err)
		case <-time.After(offerTime):
		case <-ctx.Done():
			return s.outcome(ctx)
		}
	}
}

func (c *candidate) note(err error) {
	if errors.Is(err, errDeclined) {
		c.stage = declined
		return
	}
	c.stage, c.err, c.last = failed, err, time.Now()
	if c.first.IsZero() {
		c.first = c.last
	}
}

// isHopeless reports whether a candidate gets no further offer. A nil one has had none yet.
func (c *candidate) isHopeless() bool {
	return c != nil && (c.stage == declined || c.stage == failed && c.last.Sub(c.first) >= giveUpTime)
}

func (s *search) running() (count int) {
	for _, c := range s.candidates {
		if c.stage == offered {
			count++
		}
	}
	return count
}

// hopefuls returns the writers that may yet keep the state: the witness, then the others that have had no offer.
func (s *search) hopefuls() []Peer {
	writers := slices.DeleteFunc(s.state.peers().writers(), func(p Peer) bool { return s.candidates[p.Instance].isHopeless() })
	rank := func(p Peer) int {
		switch {
		case s.candidates[p.Instance] != nil:
			return 2
		case p.Instance == s.witness && !p.Leaf:
			return 0
		}
		return 1
	}
	slices.SortStableFunc(writers, func(a, b Peer) int { return rank(a) - rank(b) })
	return writers
}

func (s *search) offerToNext(ctx context.Context) {
	if s.running() == maxOffers {
		return
	}
	for _, peer := range s.hopefuls() {
		c := s.candidates[peer.Instance]
		if c == nil {
			c = &candidate{Peer: peer}
			s.candidates[peer.Instance] = c
		} else if c.stage == offered || time.Since(c.last) < offerTime {
			continue
		}
		c.stage = offered
		s.state.sharer.crew.Start(func() { // it fails only when ctx ends too
			s.results <- offerResult{c, s.state.offer(ctx, peer, func() { c.hasAnswered.Store(true) })}
		})
		return
	}
}

func (s *search) isOver() bool {
	if time.Since(s.begun) >= witnessTime && s.canRelyOnWitness() {
		return true
	}
	if s.running() > 0 || len(s.hopefuls()) > 0 {
		return false
	}
	// A successor may just have begun to share the state, and gossip takes a moment to say so.
	sharer := s.state.sharer
	isUnasked := func(p Peer) bool { return s.candidates[p.Instance] == nil }
	return time.Since(s.begun) >= sharer.interval || !slices.ContainsFunc(sharer.members(), isUnasked)
}

// canRelyOnWitness reports whether a live writer has shown that it has the state, and nothing better is in sight.
func (s *search) canRelyOnWitness() bool {
	if !s.state.peers().hasWriter(s.witness) || s.candidates[s.witness].isHopeless() {
		return false
	}
	for _, c := range s.candidates {
		if c.Instance != s.witness && c.stage != declined && c.hasAnswered.Load() {
			return false
		}
	}
	return true
}

// outcome is the result of a search in which no offer has succeeded.
func (s *search) outcome(ctx context.Context) error {
	if s.canRelyOnWitness() {
		return nil
	}
	err := errNoHeir
	for _, c := range s.candidates {
		switch {
		case c.stage == declined || s.state.sharer.cluster.HasLeft(c.Peer):
			continue
		case c.stage == offered && c.err == nil && c.hasAnswered.Load():
			return fmt.Errorf("%s was still fetching it; allow more time: %w", c.Name, context.Cause(ctx))
		case c.err == nil:
			err = fmt.Errorf("%s has not answered; check the way to it, or allow more time: %w", c.Name, context.Cause(ctx))
		default:
			err = fmt.Errorf("offer it to %s: %w", c.Name, c.err)
		}
	}
	return err
}
