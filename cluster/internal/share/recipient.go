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
	// Every roundTime, a search sends farewells to four times as many writers as before, up to maxFarewells.
	roundTime    = 200 * time.Millisecond
	maxFarewells = 256

	// Offers start offerTime apart. At most maxOffers run concurrently to writers that have responded, and another
	// maxOffers to writers that have not. Failed offers to a writer are retried for giveUpTime.
	offerTime  = 500 * time.Millisecond
	maxOffers  = 3
	giveUpTime = 30 * time.Second

	// If no writer has responded for silenceTime, this node assumes that it is partitioned.
	silenceTime = 2 * time.Second
)

// These errors end a search for which more time would not have helped.
var (
	errNoRecipient     = errors.New("no other node with write access remains")
	errLastMatchSilent = errors.New("no writer responds, but one had the complete state when it last responded")
)

// search looks for a recipient, which is a writer that has the whole state and is staying in the cluster. Only
// findRecipient's goroutine modifies it.
type search struct {
	state     *Shared
	writers   ring // the peers at the time the farewell was built
	farewell  report
	lastMatch uint64
	answers   chan answer
	results   chan offerResult

	begun, lastOffer time.Time
	lastViable       time.Time    // time of the last round that had a viable candidate
	candidates       []*candidate // in order of preference
	byInstance       map[uint64]*candidate

	nonSharersAsked int
	nonSharersHeard map[uint64]bool // by instance
}

// candidate is a writer that was in the member list at some point during a search.
type candidate struct {
	Peer
	status  candidateStatus
	isAlive bool

	nextFarewell time.Time
	backoff      await.Backoff // between farewells

	cancel      context.CancelFunc // cancels the running offer; nil if there is none
	err         error              // error of the last failed offer
	first, last time.Time          // times of the first and last failed offer
}

// candidateStatus is what a search knows about a candidate. It only increases.
type candidateStatus int

const (
	silent   candidateStatus = iota // has not responded: frozen or unreachable
	lacking                         // has responded, but lacks data
	covering                        // is synced, and has all changes made by this node and by departed nodes
	declined                        // is also leaving, or does not share the state
)

var statusOf = map[wire.Purpose]candidateStatus{wire.Lacks: lacking, wire.Covers: covering, wire.Declines: declined}

type offerResult struct {
	candidate *candidate
	err       error
}

// findRecipient returns nil once a writer has confirmed that it keeps the state. Otherwise, it returns
// errNoRecipient, errLastMatchSilent, or the reason why no writer confirmed.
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

// handleAnswer applies an answer to a farewell, and reports whether its sender keeps the state.
func (s *search) handleAnswer(a answer) bool {
	peer, ok := s.state.sharer.cluster.Find(s.state.name, a.from)
	if !ok || !peer.Writes {
		return false
	}
	if a.purpose == wire.Declines && s.byInstance[peer.Instance] == nil { // a member that does not share the state yet may still start to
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
		// Prefer the writer that last had the whole state, because it probably needs no transfer.
		s.candidates = slices.Insert(s.candidates, 0, c)
	} else {
		s.candidates = append(s.candidates, c)
	}
	return c
}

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
			// The candidate has left, or no longer advertises the state. A candidate that has responded is kept even
			// without an advertisement, since its gossip may be lagging.
			c.raise(declined)
		}
	}
}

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

func (c *candidate) isViable() bool {
	if c.status == declined {
		return false
	}
	return c.cancel != nil || c.last.Sub(c.first) < giveUpTime && c.isAlive
}

// offerToNext first gives the writers that have not responded time to do so.
func (s *search) offerToNext(ctx context.Context) {
	c, running := s.nextOf(func(c *candidate) bool { return c.status != silent })
	isDue := running == 0 || time.Since(s.lastOffer) >= offerTime
	if c == nil {
		c, running = s.nextOf(func(c *candidate) bool { return c.status == silent })
		isDue = min(time.Since(s.begun), time.Since(s.lastOffer)) >= offerTime
	}
	if c == nil || !isDue || running >= maxOffers {
		return
	}
	offering, cancel := context.WithCancel(ctx)
	c.cancel, s.lastOffer = cancel, time.Now()
	s.state.sharer.tasks.Start(func() { // Start fails only during shutdown, which also cancels ctx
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

func (s *search) isCutOffFromLastMatch() bool {
	lastMatch := s.byInstance[s.lastMatch]
	if lastMatch == nil || lastMatch.status != silent || lastMatch.err == nil {
		return false
	}
	return !slices.ContainsFunc(s.candidates, (*candidate).stays)
}

func (c *candidate) stays() bool { return c.status == lacking || c.status == covering }

// doOriginsStay reports whether every live writer that has made changes has confirmed that it is not leaving. This
// node's handover omits those changes, so the writers must remain to supply them. Being in the member list is not
// enough, because a writer may just have handed its state to this node, or been killed.
func (s *search) doOriginsStay() bool {
	return !slices.ContainsFunc(s.state.ledger.all(), func(count wire.Count) bool {
		c := s.byInstance[count.Origin]
		return s.writers.hasWriter(count.Origin) && (c == nil || !c.stays())
	})
}

// outcome returns the result of a search in which no writer confirmed the whole state.
func (s *search) outcome(ctx context.Context) error {
	s.updateCandidates()
	var best *candidate
	for _, c := range s.candidates {
		if c.status != declined && (best == nil || c.status > best.status) {
			best = c
		}
	}
	if nonSharer, ok := s.silentNonSharer(); ok && best == nil && ctx.Err() != nil {
		// Time ran out before a possible successor responded.
		return nonSharerError{unanswered(ctx, nonSharer)}
	}
	switch {
	case best == nil:
		return errNoRecipient
	case s.isCutOffFromLastMatch():
		return errLastMatchSilent
	case best.err != nil:
		return fmt.Errorf("offer it to %s: %w", best.Name, best.err)
	case best.status == covering && s.doOriginsStay():
		// That writer has everything that only this node could provide, and will get the rest from the remaining
		// writers.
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
