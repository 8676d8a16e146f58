package status

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/sockerr"
	"github.com/parley-mesh/parley/unicast"
)

const (
	maxAlive  = 16 // live members that one node checks
	maxFailed = 8  // failed members that one node checks

	maxProbing = 4 // probes on request, so that queries cannot multiply into packets

	portTimeout = 2 * time.Second // allows for one lost SYN; a far member gets two round trips more
	freshRound  = time.Second
	staleRound  = 10 * time.Second
)

// round is one check of links. All queries that arrive meanwhile share it.
type round struct {
	done  chan struct{} // closed when the fields below are set
	ended time.Time
	links []Link
}

func (r *round) olderThan(age time.Duration) bool {
	select {
	case <-r.done:
		return time.Since(r.ended) >= age
	default:
		return false
	}
}

// links returns the result of a recent round, and starts one if there is none.
func (r *Reporter) links(ctx context.Context, fresh bool) ([]Link, error) {
	r.mu.Lock()
	if r.ctx.Err() != nil {
		r.mu.Unlock()
		return nil, net.ErrClosed
	}
	changed := r.round != nil && len(r.events) > 0 && r.round.olderThan(time.Since(r.events[len(r.events)-1].Time))
	if r.round == nil || r.round.olderThan(staleRound) || (fresh || changed) && r.round.olderThan(freshRound) {
		next := &round{done: make(chan struct{})}
		r.round = next
		r.wg.Go(func() {
			defer close(next.done)
			next.links = r.checkLinks()
			next.ended = time.Now()
		})
	}
	current := r.round
	r.mu.Unlock()
	select {
	case <-current.done:
		return slices.Clone(current.links), r.ctx.Err()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (r *Reporter) checkLinks() []Link {
	node := r.parts.Cluster
	members := node.Members()
	peers := append(choose(members, node.Name(), cluster.Alive, maxAlive), choose(members, node.Name(), cluster.Failed, maxFailed)...)
	trips := node.RoundTrips()
	links := make([]Link, len(peers))
	var wg sync.WaitGroup
	for i, m := range peers {
		wg.Go(func() { links[i] = r.checkLink(m, trips[m.Name]) })
	}
	wg.Wait()
	trips = node.RoundTrips()
	for i := range links {
		links[i].setRoundTrip(trips[links[i].Peer])
	}
	return links
}

// checkLink checks the ports of a member. known is its round trip so far.
func (r *Reporter) checkLink(m cluster.Member, known cluster.RoundTrip) Link {
	node := r.parts.Cluster
	ctx, cancel := context.WithTimeout(r.ctx, portTimeout+2*known.Median)
	defer cancel()
	l := Link{Peer: m.Name, Addr: m.Addr, Instance: m.Instance}
	var wg sync.WaitGroup
	wg.Go(func() { l.Gossip = portOf(node.ProbeTCP(ctx, m.Name, "")) })
	if m.Status == cluster.Failed {
		l.Failed = m.Since
	} else {
		if !m.OnePort {
			wg.Go(func() { l.Rep = portOf(node.ProbeTCP(ctx, m.Name, unicast.ServiceRep)) })
			wg.Go(func() { l.Pull = portOf(node.ProbeTCP(ctx, m.Name, unicast.ServicePull)) })
		}
		l.UDP = portOf(node.ProbeUDP(ctx, m.Name))
	}
	if l.UDP == Open {
		l.MTU, _ = node.ProbeMTU(r.ctx, m.Name) // an error says nothing about sizes
	}
	wg.Wait()
	return l
}

// LongestRoundTrip returns the median round trip to the farthest member that has one.
func (r *Reporter) LongestRoundTrip() (longest time.Duration) {
	for _, trip := range r.parts.Cluster.RoundTrips() {
		longest = max(longest, trip.Median)
	}
	return longest
}

func (l *Link) setRoundTrip(t cluster.RoundTrip) {
	l.RTT, l.Median, l.Samples = t.Last, t.Median, t.Samples
}

// choose returns up to most other members in a state, at even distances from self in the
// ring of names. So every live member is checked by equally many nodes, from all parts of the list.
func choose(sorted []cluster.Member, self string, state cluster.Status, most int) []cluster.Member {
	at, _ := slices.BinarySearchFunc(sorted, self, func(m cluster.Member, name string) int { return strings.Compare(m.Name, name) })
	ring := slices.DeleteFunc(slices.Concat(sorted[at:], sorted[:at]), func(m cluster.Member) bool { return m.Name == self || m.Status != state })
	chosen := make([]cluster.Member, min(most, len(ring)))
	for i := range chosen {
		chosen[i] = ring[i*len(ring)/len(chosen)]
	}
	return chosen
}

func portOf(err error) Port {
	_, gone := errors.AsType[*cluster.LookupError](err)
	switch {
	case err == nil:
		return Open
	case gone, errors.Is(err, net.ErrClosed), errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE):
		return "" // says nothing about the network
	case sockerr.Refused(err):
		return Refused
	}
	return Silent
}

// roundTrip returns the link to peer with only its round trip. It probes a peer that has no recent one.
func (r *Reporter) roundTrip(ctx context.Context, peer string) []Link {
	node := r.parts.Cluster
	if time.Since(node.RoundTrips()[peer].Time) > staleRound {
		ctx, cancel := context.WithTimeout(ctx, portTimeout)
		defer cancel()
		select {
		case r.probing <- struct{}{}:
			defer func() { <-r.probing }()
		case <-ctx.Done():
			return nil
		}
		if node.ProbeUDP(ctx, peer) != nil {
			return nil
		}
	}
	m, _ := node.Member(peer)
	l := Link{Peer: peer, Addr: m.Addr, Instance: m.Instance}
	l.setRoundTrip(node.RoundTrips()[peer])
	return []Link{l}
}
