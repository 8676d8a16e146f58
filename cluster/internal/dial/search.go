package dial

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/dialrace"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/net/tcp"
)

const (
	searchGap  = 250 * time.Millisecond  // head start of each candidate
	searchTime = 2500 * time.Millisecond // verification timeout, in addition to the round trips; TCP retransmits a lost SYN after a second
)

// Failed searches back off, because a node's record may list an unrelated host's address.
var (
	memberSearchBackoff = await.Backoff{Min: time.Second, Max: 30 * time.Second}
	leafSearchBackoff   = await.Backoff{Min: 5 * time.Second, Max: 5 * time.Minute}
)

// search is a race among the candidate addresses of one instance. Concurrent callers share its result.
type search struct {
	begun  time.Time
	done   chan struct{}
	winner netip.AddrPort
	err    error
}

func (s *search) isRunning() bool {
	select {
	case <-s.done:
		return false
	default:
		return true
	}
}

// Search starts looking for another address of r, if r has several and the backoff has expired. It does not block.
func (d *Dialer) Search(r *roster.Record) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r.Leaf || len(d.candidatesLocked(r)) > 1 {
		d.searchIfDueLocked(r)
	}
}

// searchIfDueLocked returns the running search for r, starting one if it is due. It returns nil if there is none. d.mu
// is held.
func (d *Dialer) searchIfDueLocked(r *roster.Record) *search {
	p := d.pathOfLocked(r)
	if p.search != nil && p.search.isRunning() {
		return p.search
	}
	candidates := d.candidatesLocked(r)
	if !p.searches.isDue() || len(candidates) == 0 {
		return nil
	}
	if r.Leaf {
		p.searches.postpone(leafSearchBackoff)
	} else {
		p.searches.postpone(memberSearchBackoff)
	}
	return d.startSearchLocked(r, p, candidates)
}

func (d *Dialer) awaitSearch(ctx context.Context, r *roster.Record) (netip.AddrPort, error) {
	asked := time.Now()
	err := errUntried
	for s := d.searchFor(r); s != nil; s = d.searchFor(r) {
		select {
		case <-s.done:
		case <-ctx.Done():
			return netip.AddrPort{}, context.Cause(ctx)
		}
		if s.err == nil || !s.begun.Before(asked) { // a search that started earlier may have failed before the network recovered
			return s.winner, s.err
		}
		err = s.err
	}
	return netip.AddrPort{}, err
}

// searchFor returns a search that a dial of r can wait for, or nil. While full searches are backing off, a member whose
// address is unknown or suspected still gets a search of a single address: its main one, or the last that worked.
func (d *Dialer) searchFor(r *roster.Record) *search {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.pathOfLocked(r)
	s := d.searchIfDueLocked(r)
	if addr, level := d.chooseLocked(r); s == nil && !r.Leaf && (p.suspected || level == unknown) {
		if level == unknown {
			// Only the main address is exempt from the backoff, since the others may belong to unrelated hosts.
			addr = r.Addr
		}
		s = d.startSearchLocked(r, p, []netip.AddrPort{addr})
	}
	return s
}

// startSearchLocked starts a search, or returns nil if the node is stopping. d.mu is held.
func (d *Dialer) startSearchLocked(r *roster.Record, p *path, candidates []netip.AddrPort) *search {
	s := &search{begun: time.Now(), done: make(chan struct{})}
	started := d.Transport.Go(func() {
		s.winner, s.err = d.raceCandidates(r, candidates)
		d.mu.Lock()
		defer d.mu.Unlock()
		defer close(s.done)
		switch {
		case s.err == nil:
			if s.winner != cmp.Or(p.winner, r.Addr) {
				d.Log.Info("found another address of a node", "peer", r.Name, "addr", s.winner.String(), "advertised", r.Addr.String())
			}
			p.winner = s.winner
			p.former = s.winner
			p.suspected = false
			p.searches = retries{due: time.Now().Add(memberSearchBackoff.Min)}
		case r.Leaf: // a leaf has other routes, which should not wait for this one
			p.winner = netip.AddrPort{}
			p.suspected = false
		case s.err == tcp.ErrOverloaded: // the route works, and more searches or relays would add to the load
			p.suspected = false
		}
	})
	if !started {
		return nil
	}
	d.Counts.Searches.Add(1)
	p.search = s
	return s
}

// proof is the empty result of a successful verification, which leaves no connection open.
type proof struct{}

func (proof) Close() error { return nil }

func (d *Dialer) raceCandidates(r *roster.Record, candidates []netip.AddrPort) (netip.AddrPort, error) {
	var attempts []dialrace.Attempt[proof]
	for _, addr := range candidates {
		run := func(ctx context.Context) (proof, error) { return proof{}, d.proveAt(ctx, r, addr) }
		attempts = append(attempts, dialrace.Attempt[proof]{Run: run, FallbackDelay: searchGap})
	}
	_, winner, errs := dialrace.First(d.Transport.Context(), attempts)
	if winner >= 0 {
		return candidates[winner], nil
	}
	if slices.Contains(errs, tcp.ErrOverloaded) {
		return netip.AddrPort{}, tcp.ErrOverloaded
	}
	// Callers conclude from a refusal that the process is gone. Return one only if it comes from the previously
	// verified address, or from all addresses.
	if former := slices.Index(candidates[:len(errs)], d.known(r).winner); former >= 0 {
		return netip.AddrPort{}, errs[former]
	}
	var texts []string
	refusals := 0
	for i, err := range errs {
		texts = append(texts, fmt.Sprintf("at %v: %v", candidates[i], mlnet.Cause(err)))
		if err == mlnet.ErrOtherInstance || sockerr.Refused(err) {
			refusals++
		}
	}
	if refusals == len(d.Candidates(r)) {
		return netip.AddrPort{}, errs[0]
	}
	return netip.AddrPort{}, errors.New(strings.Join(texts, "; "))
}

func (d *Dialer) proveAt(ctx context.Context, r *roster.Record, addr netip.AddrPort) error {
	var detector tcp.OverloadDetector
	err := d.ping(ctx, r, searchTime+4*d.roundTrip(r), func(ctx context.Context) (found, error) {
		f, err := d.dialAt(ctx, Request{To: r}, addr)
		if err == nil && !isSpliced(f.Conn) {
			detector.Conn, f.Conn = f.Conn, &detector
		}
		return f, err
	})
	if detector.IsOverloaded() {
		return tcp.ErrOverloaded
	}
	return err
}

// ping verifies r's name and instance over the connection that dial opens.
func (d *Dialer) ping(ctx context.Context, r *roster.Record, timeout time.Duration, dial func(context.Context) (found, error)) error {
	via := func(ctx context.Context) (net.Conn, error) {
		f, err := dial(ctx)
		return f.Conn, err
	}
	err := d.Transport.Ping(ctx, via, r.Addr, r.Name, r.Key, timeout)
	if errors.Is(err, context.Canceled) {
		return mlnet.ErrNoAnswer
	}
	return err
}

// IsNeighbor reports whether the leaf r is currently reachable at this node's own site.
func (d *Dialer) IsNeighbor(ctx context.Context, r *roster.Record) bool {
	if winner := d.known(r).winner; winner.IsValid() && d.proveAt(ctx, r, winner) == nil {
		return true
	}
	s := d.searchForNeighbor(r)
	if s == nil {
		_, err := d.awaitSearch(ctx, r)
		return err == nil
	}
	select {
	case <-s.done:
		return s.err == nil
	case <-ctx.Done():
		return false
	}
}

// searchForNeighbor retries the last verified address of a leaf that was reachable at this site, even while full
// searches are backing off. That backoff grows to minutes, and without a home nothing else would detect the leaf's
// return. It returns nil if it started no search.
func (d *Dialer) searchForNeighbor(r *roster.Record) *search {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.pathOfLocked(r)
	isLost := !p.winner.IsValid() && slices.Contains(d.candidatesLocked(r), p.former)
	if !isLost || p.searches.isDue() || p.search.isRunning() {
		return nil
	}
	return d.startSearchLocked(r, p, []netip.AddrPort{p.former})
}
