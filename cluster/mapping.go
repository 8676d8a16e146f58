package cluster

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
)

// A node behind NAT may be reached at the address that its connections come from. This file decides whether to sign
// that address. It uses ordinary dial backs, so a member of an earlier release can be the prober.

// repeatedProofs is how many dial backs must arrive after the first. A load balancer gives some to other nodes.
const repeatedProofs = 8

// secondOpinions is how many further probers are asked until one agrees.
const secondOpinions = 3

// mayMap reports whether this node signs an address that probers find.
func (re *reachability) mayMap() bool {
	s := re.node.settings
	return s.advertise.Host == "" && !s.Observer && !re.addresses().local.IsLoopback()
}

// isPlausible reports whether the prober at addr may see this node at a mapped address seen. A prober on the
// internet cannot aim the cluster at a private network, nor a neighbour at the internet.
func (re *reachability) isPlausible(addr netip.AddrPort, seen netip.Addr) bool {
	local := re.addresses().local
	if seen == local || seen == addr.Addr() || !seen.IsGlobalUnicast() || addr.Addr().IsLoopback() {
		return false
	}
	alike := re.scopeOf(seen, local) == re.scopeOf(addr.Addr(), local) && seeds.IsPublic(seen) == seeds.IsPublic(addr.Addr())
	return alike || re.isOfHost(seen)
}

// searchMapping returns seen as a mapping if it leads the prober at addr to this node, and else none. It asks for
// seen if that is zero.
func (re *reachability) searchMapping(ctx context.Context, addr netip.AddrPort, seen netip.Addr) mapping {
	if !seen.IsValid() {
		v, err := re.askWhereSeen(ctx, addr)
		if err != nil {
			return mapping{}
		}
		seen = v.SeenAs
	}
	if !re.isPlausible(addr, seen) || re.isClaimed(seen) {
		return mapping{}
	}
	patience := quickDialBack
	if re.whyNoLeaf() == nil && re.needsCheck() {
		// A join or a move waits for this. A mistake only makes a leaf, which checks again soon.
		patience = hastyDialBack
	}
	v, err := re.checkDialBack(ctx, addr, re.withPort(seen), patience)
	if err != nil || v.Cause != nil || v.Member == re.node.name {
		return mapping{}
	}
	m := mapping{ip: seen, scope: re.scopeOf(addr.Addr(), re.addresses().local)}
	if re.isOfHost(seen) {
		// Another interface of this host. No load balancer is in between, and no prober can have made it up.
		return m
	}
	if !re.alwaysArrives(ctx, addr, seen) {
		return mapping{}
	}
	m.sole = v.Member
	return re.corroborate(ctx, m)
}

// isClaimed reports whether another live member has signed ip with this node's port.
func (re *reachability) isClaimed(ip netip.Addr) bool {
	return slices.ContainsFunc(re.node.live(), func(r *roster.Record) bool {
		return !r.Leaf && r.Name != re.node.name && slices.Contains(r.Addrs(), re.withPort(ip))
	})
}

// alwaysArrives reports whether repeatedProofs dials to ip by the prober at addr all reach this node.
func (re *reachability) alwaysArrives(ctx context.Context, addr netip.AddrPort, ip netip.Addr) bool {
	var arrived atomic.Int64
	var checks sync.WaitGroup
	for range repeatedProofs {
		checks.Go(func() {
			if v, err := re.checkDialBack(ctx, addr, re.withPort(ip), quickDialBack); err == nil && v.Cause == nil {
				arrived.Add(1)
			}
		})
	}
	checks.Wait()
	return arrived.Load() == repeatedProofs
}

// needs reports whether m lacks a second opinion that w can give.
func (m mapping) needs(w prober) bool { return m.sole != "" && w.Name != m.sole && w.scope == m.scope }

// corroborate asks other probers about m, since its sole one can name any address and bring the proof itself.
// It returns m without sole if one sees or reaches this node there, none if they object, and m if none can tell.
func (re *reachability) corroborate(ctx context.Context, m mapping) mapping {
	n := re.node
	others := slices.DeleteFunc(re.probers(), func(w prober) bool { return !m.needs(w) })
	result := m
	for _, w := range others[:min(len(others), secondOpinions)] {
		addr := n.dialer.AwaitAddr(ctx, w.Record)
		if re.scopeOf(addr.Addr(), re.addresses().local) != m.scope {
			continue // it has turned out to be a neighbour
		}
		v, err := re.checkDialBack(ctx, addr, re.withPort(m.ip), quickDialBack)
		if err != nil || v.Member == m.sole || v.Member == n.name {
			continue
		}
		if v.Cause == nil || v.SeenAs == m.ip && v.Cause != errOtherAnswer {
			// The prober reaches this node there, or sees it there and has found nobody else at that address.
			m.sole = ""
			return m
		}
		result = mapping{}
	}
	if result != m {
		n.quiet.Warn("a member reports an address for this node that other members do not confirm; advertise the address if it is correct",
			"peer", m.sole, "addr", re.withPort(m.ip).String())
	}
	return result
}

// reviewMapping gets a second opinion on a mapping that was signed without one, as in a join.
func (re *reachability) reviewMapping(m mapping) error {
	n := re.node
	reviewed := re.corroborate(n.ctx, m)
	if !reviewed.ip.IsValid() {
		return re.dropMapping(m.ip)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	// A move or another check may have replaced the mapping meanwhile.
	if re.own.mapped == m {
		re.own.mapped = reviewed
	}
	return nil
}
