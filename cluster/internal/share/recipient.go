package share

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	// Each roundTime, farewells go to four times as many writers, up to maxFarewells.
	roundTime    = 200 * time.Millisecond
	maxFarewells = 256

	// Offers begin offerTime apart. Up to maxOffers run to writers that have answered, and as many to silent ones.
	// A writer whose offers fail gets further ones for giveUpTime.
	offerTime  = 500 * time.Millisecond
	maxOffers  = 3
	giveUpTime = 30 * time.Second

	// silenceTime is how long no writer must have answered before this node takes itself for cut off.
	silenceTime = 2 * time.Second
)

// The results of a search that loses nothing which more time could have saved.
var (
	errNoRecipient     = errors.New("no other node with write access remains")
	errLastMatchSilent = errors.New("no writer responds, but one had the complete state when it last responded")
)

// search looks for a recipient: a writer that has all of a state, and stays. Only findRecipient's goroutine changes it.
type search struct {
	state     *Shared
	writers   ring // when the farewell was made
	farewell  report
	lastMatch uint64 // see Shared.lastMatchOf
	answers   chan answer
	results   chan offerResult

	begun, lastOffer time.Time
	lastViable       time.Time    // of the last round that had a hopeful candidate
	candidates       []*candidate // in the order of preference
	byInstance       map[uint64]*candidate

	nonSharersAsked int
	nonSharersHeard map[uint64]bool // by instance
}

// candidate is a writer that has been listed during a search.
type candidate struct {
	Peer
	status  candidateStatus
	isAlive bool

	nextFarewell time.Time
	backoff      await.Backoff // between farewells

	cancel      context.CancelFunc // of its running offer; nil if it has none
	err         error              // of the last offer that has failed
	first, last time.Time          // when offers have failed
}

// candidateStatus is what is known of a candidate. It only ever rises.
type candidateStatus int

const (
	silent   candidateStatus = iota // it is frozen, out of reach, or of an earlier release
	lacking                         // it answers
	covering                        // it has caught up, and has all counted changes that no other live writer has made
	declined                        // it leaves too, or does not share the state
)

var statusOf = map[wire.Purpose]candidateStatus{wire.Lacks: lacking, wire.Covers: covering, wire.Declines: declined}

type offerResult struct {
	candidate *candidate
	err       error
}

// findRecipient returns nil once a writer has kept the state. Errors: errNoRecipient, errLastMatchSilent, or why none has.
func (sh *Shared) findRecipient(ctx context.Context, m measurement) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	writers := sh.peers()
	s := &search{
		state: sh, writers: writers, farewell: sh.farewell(m, writers),
		lastMatch: sh.lastMatchOf(m), begun: time.Now(), lastViable: time.Now(),
		answers:         make(chan answer, maxFarewells),
		results:         make(chan offerResult),
		byInstance:      make(map[uint64]*candidate),
		nonSharersHeard: make(map[uint64]bool),
	}
	defer sh.sharer.farewells.listen(s)()
	rounds := time.NewTicker(roundTime)
	defer rounds.Stop()
	width := 4
	s.beginRound(width)
	for !s.isOver() && ctx.Err() == nil {
		s.offerToNext(ctx)
		select {
		case a := <-s.answers:
			if s.handleAnswer(a) {
				return nil
			}
		case r := <-s.results:
			if r.err == nil {
				return nil
			}
			if ctx.Err() == nil {
				r.candidate.noteFailure(r.err)
			}
		case <-rounds.C:
			width = min(4*width, maxFarewells)
			s.beginRound(width)
		case <-ctx.Done():
		}
	}
	return s.outcome(ctx)
}

// handleAnswer reports whether a writer keeps the state.
func (s *search) handleAnswer(a answer) bool {
	peer, ok := s.state.sharer.cluster.Find(s.state.name, a.from)
	if !ok || !peer.Writes {
		return false
	}
	if a.purpose == wire.Declines && s.byInstance[peer.Instance] == nil { // a non-sharer, which may yet share the state
		s.nonSharersHeard[peer.Instance] = true
		return false
	}
	s.candidateOf(peer).raise(statusOf[a.purpose])
	return a.purpose == wire.Keeps
}

func (s *search) candidateOf(peer Peer) *candidate {
	if c := s.byInstance[peer.Instance]; c != nil {
		return c
	}
	c := &candidate{Peer: peer, isAlive: true, backoff: await.Backoff{Min: offerTime, Max: 10 * time.Second}}
	s.byInstance[peer.Instance] = c
	if peer.Instance == s.lastMatch {
		// The writer that last had all of the state probably needs no transfer.
		s.candidates = slices.Insert(s.candidates, 0, c)
	} else {
		s.candidates = append(s.candidates, c)
	}
	return c
}

// updateCandidates adds the writers that have appeared, and gives up those that have left or closed the state.
func (s *search) updateCandidates() {
	cluster, peers := s.state.sharer.cluster, s.state.peers()
	for _, peer := range peers.writers() {
		s.candidateOf(peer).isAlive = true
	}
	for _, c := range s.candidates {
		if peers.hasWriter(c.Instance) {
			continue
		}
		_, c.isAlive = cluster.Find(s.state.name, c.address())
		if cluster.HasLeft(c.Peer) || c.isAlive && c.status == silent {
			// It has left, or is alive and no longer lists the state. One that has answered may be ahead of its gossip.
			c.raise(declined)
		}
	}
}

// beginRound sends up to width farewells.
func (s *search) beginRound(width int) {
	s.updateCandidates()
	for _, c := range s.candidates {
		if width > 0 && c.isViable() && !time.Now().Before(c.nextFarewell) {
			width--
			c.nextFarewell = time.Now().Add(c.backoff.Next())
			s.state.sharer.sendFarewell(c.Peer, s.farewell)
		}
	}
	if slices.ContainsFunc(s.candidates, (*candidate).isViable) {
		s.lastViable = time.Now()
		return
	}
	s.askNonSharers()
}

func (c *candidate) raise(to candidateStatus) {
	c.status = max(c.status, to)
	if c.status == declined && c.cancel != nil {
		c.cancel()
	}
}

func (c *candidate) noteFailure(err error) {
	c.cancel = nil
	c.err, c.last = err, time.Now()
	if c.first.IsZero() {
		c.first = c.last
	}
	if errors.Is(err, errDeclined) {
		c.raise(declined)
	}
}

// isViable reports whether a candidate may yet keep the state.
func (c *candidate) isViable() bool {
	if c.status == declined {
		return false
	}
	return c.cancel != nil || c.last.Sub(c.first) < giveUpTime && c.isAlive
}

// offerToNext begins an offer, if one is due. Silent writers first get the time to answer.
func (s *search) offerToNext(ctx context.Context) {
	c, running := s.nextOf(func(c *candidate) bool { return c.status != silent })
	isDue := running == 0 || time.Since(s.lastOffer) >= offerTime
	if c == nil {
		// No writer that has answered is free for an offer.
		c, running = s.nextOf(func(c *candidate) bool { return c.status == silent })
		isDue = min(time.Since(s.begun), time.Since(s.lastOffer)) >= offerTime
	}
	if c == nil || !isDue || running >= maxOffers {
		return
	}
	offering, cancel := context.WithCancel(ctx)
	c.cancel, s.lastOffer = cancel, time.Now()
	s.state.sharer.tasks.Start(func() { // it fails only when ctx ends too
		defer cancel()
		err := s.state.offer(offering, c.Peer, func() { sendWithin(ctx, s.answers, answer{c.address(), wire.Lacks}) })
		sendWithin(ctx, s.results, offerResult{c, err})
	})
}

func sendWithin[T any](ctx context.Context, to chan<- T, value T) {
	select {
	case to <- value:
	case <-ctx.Done():
	}
}

// nextOf returns the matching candidate that should get the next offer, or nil, and the number that have one.
func (s *search) nextOf(matches func(*candidate) bool) (next *candidate, running int) {
	for _, c := range s.candidates {
		if !matches(c) || !c.isViable() {
			continue
		}
		if c.cancel != nil {
			running++
		} else if time.Since(c.last) >= offerTime && (next == nil || c.last.Before(next.last)) {
			next = c
		}
	}
	return next, running
}

func (s *search) isOver() bool {
	if time.Since(s.begun) >= silenceTime && s.isCutOffFromLastMatch() {
		return true
	}
	if slices.ContainsFunc(s.candidates, (*candidate).isViable) {
		return false
	}
	if s.updateCandidates(); slices.ContainsFunc(s.candidates, (*candidate).isViable) {
		// A writer has appeared since the last round.
		return false
	}
	return !s.awaitsNonSharers()
}

// isCutOffFromLastMatch reports whether a writer that had the state cannot be reached, and no other that stays answers.
func (s *search) isCutOffFromLastMatch() bool {
	lastMatch := s.byInstance[s.lastMatch]
	if lastMatch == nil || lastMatch.status != silent || lastMatch.err == nil {
		return false
	}
	return !slices.ContainsFunc(s.candidates, (*candidate).stays)
}

func (c *candidate) stays() bool { return c.status == lacking || c.status == covering }

// doOriginsStay reports whether all writers whose changes the farewell leaves out have said that they stay.
// To be listed is not enough: one may just have handed its state to this node, or have been killed.
func (s *search) doOriginsStay() bool {
	return !slices.ContainsFunc(s.state.ledger.all(), func(count wire.Count) bool {
		c := s.byInstance[count.Origin]
		return s.writers.hasWriter(count.Origin) && (c == nil || !c.stays())
	})
}

// outcome is the result of a search in which no writer has confirmed every byte. It names the most promising one.
func (s *search) outcome(ctx context.Context) error {
	s.updateCandidates()
	var best *candidate
	for _, c := range s.candidates {
		if c.status != declined && (best == nil || c.status > best.status) {
			best = c
		}
	}
	if nonSharer, ok := s.silentNonSharer(); ok && best == nil && ctx.Err() != nil {
		// Time has run out while a member that may be a successor was still silent.
		return nonSharerError{unanswered(ctx, nonSharer)}
	}
	switch {
	case best == nil:
		// No other writer is known, or all have declined.
		return errNoRecipient
	case s.isCutOffFromLastMatch():
		return errLastMatchSilent
	case best.err != nil:
		return fmt.Errorf("offer it to %s: %w", best.Name, best.err)
	case best.status == covering && s.doOriginsStay():
		// That writer has what only this node could give, and gets the rest from the writers that stay.
		return nil
	case ctx.Err() == nil:
		return fmt.Errorf("%s has failed in the meantime", best.Name)
	case best.status != silent:
		return fmt.Errorf("%s was still fetching it (allow more time): %w", best.Name, context.Cause(ctx))
	}
	return unanswered(ctx, best.Peer)
}

func unanswered(ctx context.Context, peer Peer) error {
	return fmt.Errorf("%s has not responded (check the route to it, or allow more time): %w", peer.Name, context.Cause(ctx))
}
