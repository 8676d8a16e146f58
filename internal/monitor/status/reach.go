package status

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
)

// Reach describes how other nodes connect to the reporting node.
type Reach struct {
	Addr    netip.AddrPort `json:"addr"`              // the advertised address
	Bound   netip.AddrPort `json:"bound"`             // the bind address
	Foreign bool           `json:"foreign,omitempty"` // no interface of the host has the IP of Addr

	Leaf   bool     `json:"leaf,omitempty"`
	Forced bool     `json:"forced,omitempty"` // the node is configured as a leaf
	Reason string   `json:"reason,omitempty"` // why the node is a leaf
	Homes  []string `json:"homes,omitempty"`  // the homes that are currently connected
	Guests int      `json:"guests,omitempty"` // the number of leaves for which the node is a home

	// DialBack is the result of the inbound connectivity check. It is nil if [Query.DialBack] was not set, the
	// node is configured as a leaf, or no member on another host answered in time.
	DialBack *DialBack `json:"dial_back,omitempty"`
}

// DialBack is the result of asking members to dial the reporting node's advertised address.
type DialBack struct {
	By      []string `json:"by"` // the members that had this result
	Reached bool     `json:"reached"`
	Error   string   `json:"error,omitempty"` // why the members could not connect

	// SeenAs is the source address of the node's connections, as seen by the first member. Translated is set
	// if no interface of the host has that address, as with NAT.
	SeenAs     netip.Addr `json:"seen_as"`
	Translated bool       `json:"translated,omitempty"`

	// Instead is an alternative address at which the node was reached, if the advertised address failed.
	Instead netip.AddrPort `json:"instead,omitzero"`
}

const (
	// dialBackTime is the timeout of one dial-back request, to which dialBackTrips round trips are added.
	dialBackTime  = 3 * time.Second
	dialBackTrips = 8

	staleDialBack = time.Minute

	replyTime = 500 * time.Millisecond // the part of a query's timeout that is reserved for the reply
)

func (r *Reporter) reach() *Reach {
	own := r.parts.Cluster.Reach()
	out := &Reach{Leaf: own.Leaf, Forced: own.Forced, Reason: fmt.Sprintf("%.300s", own.Reason), Homes: own.Homes, Guests: own.Guests}
	out.Addr, _ = netip.ParseAddrPort(r.parts.Cluster.Addr()) // cannot fail: both strings come from an AddrPort
	out.Bound, _ = netip.ParseAddrPort(own.Bound)
	out.Foreign = isForeign(out.Addr.Addr())
	return out
}

func isForeign(ip netip.Addr) bool {
	addrs, err := net.InterfaceAddrs()
	if err != nil || ip.IsLoopback() {
		return false
	}
	return !slices.ContainsFunc(addrs, func(a net.Addr) bool {
		prefix, _ := netip.ParsePrefix(a.String())
		return prefix.Addr().Unmap() == ip.Unmap().WithZone("")
	})
}

// recentDialBack returns the result of a recent dial-back check, or nil. On a high-latency link, the check can
// outlast the query, in which case the report omits it.
func (r *Reporter) recentDialBack(ctx context.Context, fresh bool, links []Link) *DialBack {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-replyTime-2*r.LongestRoundTrip()))
		defer cancel()
	}
	check := func() *DialBack { return r.checkDialBack(links) }
	shared, _ := recentRound(r, &r.dialBackRound, fresh, staleDialBack, check).wait(ctx)
	if shared == nil {
		return nil
	}
	return new(*shared)
}

// checkDialBack asks two members to dial this node, since a single one may be blocked itself or be on this node's
// network. If this node is a member, one success makes it reachable. If it is a leaf, one failure makes it unreachable.
func (r *Reporter) checkDialBack(links []Link) *DialBack {
	own := r.reach()
	if own.Forced {
		return nil
	}
	helpers := r.dialBackHelpers(own.Addr.Addr(), links)
	results := make([]*DialBack, len(helpers))
	var wg sync.WaitGroup
	for i, member := range helpers {
		wg.Go(func() { results[i] = r.dialBackBy(member, own) })
	}
	wg.Wait()

	var reached, failed *DialBack
	for _, result := range results {
		switch {
		case result == nil:
		case result.Reached:
			reached = result
		case failed == nil:
			failed = result
		default:
			failed.By = append(failed.By, result.By...)
		}
	}
	if own.Leaf {
		return cmp.Or(failed, reached)
	}
	return cmp.Or(reached, failed)
}

// dialBackBy asks one member to dial this node, and returns nil if the request fails. If the advertised address does
// not respond, the member also tries this node's observed source IP with the bound port.
func (r *Reporter) dialBackBy(member string, own *Reach) *DialBack {
	back, err := r.askToDial(member, netip.AddrPort{})
	if err != nil {
		return nil
	}
	out := &DialBack{By: []string{member}, Reached: back.Err == nil, SeenAs: back.SeenAs, Translated: isForeign(back.SeenAs)}
	if out.Reached {
		return out
	}
	out.Error = fmt.Sprintf("%.200s", back.Err)
	if seen := netip.AddrPortFrom(back.SeenAs, own.Bound.Port()); seen != own.Addr && !own.Bound.Addr().IsLoopback() {
		if other, err := r.askToDial(member, seen); err == nil && other.Err == nil {
			out.Instead = seen
		}
	}
	return out
}

// dialBackHelpers returns up to two members that this node can ask to dial back. It excludes members on the same
// host, which would prove nothing.
func (r *Reporter) dialBackHelpers(host netip.Addr, links []Link) (names []string) {
	for _, l := range links {
		m, _ := r.parts.Cluster.Member(l.Peer)
		addr, _ := netip.ParseAddrPort(m.Addr)
		if l.isDirect() && m.Status == cluster.Alive && addr.Addr() != host {
			names = append(names, m.Name)
		}
	}
	return first(2, names)
}

func (r *Reporter) askToDial(member string, addr netip.AddrPort) (cluster.DialBack, error) {
	ctx, cancel := context.WithTimeout(r.ctx, dialBackTime+dialBackTrips*r.LongestRoundTrip())
	defer cancel()
	return r.parts.Cluster.CheckDialBack(ctx, member, addr)
}
