package status

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/proxy"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

const (
	maxAlive  = 16 // live members that one member checks
	maxFailed = 8  // failed members that one node checks, and failed leaves that it lists

	// leafSample is how many live members, and how many failed ones, a leaf checks in addition to its homes. No node
	// checks leaves: they have no open port, and their reply to the status query shows that they are reachable.
	leafSample = 2

	maxProbing = 4 // concurrent on-demand probes, so that queries cannot cause a packet flood

	portTimeout = 2 * time.Second // allows for one lost SYN; checkLink adds two round trips
)

// checkNetwork adds the results of recent connectivity checks to a report, and runs any that are due.
func (r *Reporter) checkNetwork(ctx context.Context, q Query, out *Report) error {
	links, err := recentRound(r, &r.linkRound, q.Fresh, staleRound, r.checkLinks).wait(ctx)
	if err != nil {
		return err
	}
	out.Links = slices.Clone(links)
	if q.DialBack {
		out.Reach.DialBack = r.recentDialBack(ctx, q.Fresh, links)
	}
	return r.ctx.Err()
}

func (r *Reporter) checkLinks() []Link {
	node := r.parts.Cluster
	own := node.Reach()
	peers := peersToCheck(node.Members(), node.Name(), own)
	trips := node.RoundTrips()
	links := make([]Link, len(peers))
	var wg sync.WaitGroup
	for i, m := range peers {
		wg.Go(func() { links[i] = r.checkLink(m, own.Leaf, trips[m.Name]) })
	}
	wg.Wait()

	trips = node.RoundTrips()
	var longest time.Duration
	for i := range links {
		if trip, ok := trips[links[i].Peer]; ok {
			links[i].setRoundTrip(trip)
		}
		longest = max(longest, links[i].Median)
	}
	r.longestLink.Store(int64(longest))
	return links
}

// peersToCheck returns a bounded sample of the other nodes, so that the total number of checks grows linearly with
// the cluster.
func peersToCheck(all []cluster.Member, self string, own cluster.Reach) []cluster.Member {
	var homes, members, leaves []cluster.Member
	for _, m := range all {
		switch {
		case m.Leaf:
			leaves = append(leaves, m)
		case slices.Contains(own.Homes, m.Name):
			homes = append(homes, m)
		default:
			members = append(members, m)
		}
	}
	if own.Leaf {
		return slices.Concat(homes, choose(members, self, cluster.Alive, leafSample), choose(members, self, cluster.Failed, leafSample))
	}
	return slices.Concat(choose(members, self, cluster.Alive, maxAlive), choose(members, self, cluster.Failed, maxFailed),
		choose(leaves, self, cluster.Failed, maxFailed))
}

// checkLink checks the ports of m that this node uses. known is the round-trip time measured so far.
func (r *Reporter) checkLink(m cluster.Member, fromLeaf bool, known cluster.RoundTrip) Link {
	l := Link{Peer: m.Name, Addr: m.Addr, Instance: m.Instance, Leaf: m.Leaf}
	alive := m.Status != cluster.Failed
	if !alive {
		l.Failed = m.Since
	}
	if m.Leaf {
		return l
	}

	node := r.parts.Cluster
	timeout := portTimeout + 2*known.Median
	ctx, cancel := context.WithTimeout(r.ctx, timeout)
	defer cancel()
	var wg sync.WaitGroup
	var route underlay.RouteCheck
	wg.Go(func() { route = friend.Of(node).Router().CheckRoute(r.ctx, m.Name, timeout) })
	if alive && !fromLeaf {
		l.UDP = portOf(node.ProbeUDP(ctx, m.Name))
	}
	if l.UDP == Open {
		l.MTU, _ = node.ProbeMTU(r.ctx, m.Name) // on error, the MTU is unknown
	}
	wg.Wait()
	l.setRoute(route)
	if l.isDirect() && alive && fromLeaf {
		l.setRoundTrip(r.connectionTrip(m.Name, route.Took))
	}
	return l
}

func (l *Link) setRoute(route underlay.RouteCheck) {
	l.Gossip, l.Via = portOf(route.DialErr), route.Via
	if route.Addr.IsValid() && route.Addr.String() != l.Addr {
		l.At = route.Addr.String()
	}
	switch {
	case route.ProofErr != nil:
		l.Error = fmt.Sprintf("%.300s", route.ProofErr)
	case errors.As(route.DialErr, new(*proxy.Error)):
		l.Error = fmt.Sprintf("%.300s", route.DialErr)
	case route.DialErr == nil && route.Unsigned && l.UDP.Closed():
		l.UDP = ""
	}
}

func (l *Link) isDirect() bool { return l.Gossip == Open && l.Error == "" }

func (r *Reporter) timeConnection(ctx context.Context, member string) (time.Duration, error) {
	begun := time.Now()
	err := r.parts.Cluster.ProbeTCP(ctx, member, "")
	return max(time.Since(begun), time.Microsecond), err
}

// connectionTrip estimates the round-trip time from the duration of a TCP connect, because a leaf has no UDP. It
// repeats a slow connect, which may have lost its SYN.
func (r *Reporter) connectionTrip(member string, took time.Duration) cluster.RoundTrip {
	const slow = 200 * time.Millisecond
	if took > slow {
		ctx, cancel := context.WithTimeout(r.ctx, took)
		defer cancel()
		if again, err := r.timeConnection(ctx, member); err == nil {
			took = min(took, again)
		}
	}
	return cluster.RoundTrip{Last: took, Median: took, Samples: 1}
}

// LongestRoundTrip returns the highest median round-trip time to any member, or 0 if none has been measured yet.
func (r *Reporter) LongestRoundTrip() time.Duration {
	longest := time.Duration(r.longestLink.Load())
	for _, trip := range r.parts.Cluster.RoundTrips() {
		longest = max(longest, trip.Median)
	}
	return longest
}

func (l *Link) setRoundTrip(t cluster.RoundTrip) {
	l.RTT, l.Median, l.Samples = t.Last, t.Median, t.Samples
}

// choose returns up to limit other members in the given state. It picks them evenly spaced around the sorted names,
// starting at self, so that every live member is checked by equally many nodes.
func choose(sorted []cluster.Member, self string, state cluster.Status, limit int) []cluster.Member {
	at, _ := slices.BinarySearchFunc(sorted, self, func(m cluster.Member, name string) int { return strings.Compare(m.Name, name) })
	ring := slices.DeleteFunc(slices.Concat(sorted[at:], sorted[:at]), func(m cluster.Member) bool { return m.Name == self || m.Status != state })
	chosen := make([]cluster.Member, min(limit, len(ring)))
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
	case gone, errors.Is(err, net.ErrClosed), sockerr.NoFiles(err):
		return "" // these errors are unrelated to the network
	case sockerr.Refused(err):
		return Refused
	}
	return Silent
}

// roundTrip returns a Link to peer with only the round-trip time set. It probes the peer if there is no recent
// measurement.
func (r *Reporter) roundTrip(ctx context.Context, peer string) []Link {
	node := r.parts.Cluster
	trip := node.RoundTrips()[peer]
	if time.Since(trip.Time) > staleRound {
		var err error
		if trip, err = r.measure(ctx, peer); err != nil {
			return nil
		}
	}
	m, _ := node.Member(peer)
	l := Link{Peer: peer, Addr: m.Addr, Instance: m.Instance, Leaf: m.Leaf}
	l.setRoundTrip(trip)
	return []Link{l}
}

// measure probes a peer over UDP, or with a Messenger ping if either node is a leaf.
func (r *Reporter) measure(ctx context.Context, peer string) (cluster.RoundTrip, error) {
	node := r.parts.Cluster
	hasUDP := !node.IsLeaf(peer) && !node.Reach().Leaf
	if hasUDP { // a Messenger ping has its own timeout
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, portTimeout)
		defer cancel()
	}
	select {
	case r.probing <- struct{}{}:
		defer func() { <-r.probing }()
	case <-ctx.Done():
		return cluster.RoundTrip{}, ctx.Err()
	}
	if hasUDP {
		err := node.ProbeUDP(ctx, peer)
		return node.RoundTrips()[peer], err
	}
	if _, err := r.parts.Mail.Ping(ctx, peer); err != nil { // the first ping may include connection setup
		return cluster.RoundTrip{}, err
	}
	took, err := r.parts.Mail.Ping(ctx, peer)
	return cluster.RoundTrip{Last: took, Median: took, Samples: 1}, err
}
