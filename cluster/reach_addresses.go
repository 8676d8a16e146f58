package cluster

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// addresses are those that this node signs. With Config.Advertise there is only the first.
type addresses struct {
	local  netip.Addr // configured, or one of the host's
	mapped mapping
	other  netip.Addr // the host's in the other family
}

// mapping is an address at which a prober has seen and reached this node, such as the public one of a cloud machine.
type mapping struct {
	ip    netip.Addr // zero: there is none
	scope scope      // of the probers that can judge it
	sole  string     // the only prober so far; "" once a second has agreed

	// main makes it the record's first address, the only one that earlier releases dial. A member that they may be
	// dialing at its local address keeps that one first.
	main bool
}

// addresses returns this node's own.
func (re *reachability) addresses() addresses {
	re.node.mu.RLock()
	defer re.node.mu.RUnlock()
	return re.own
}

// localAddr is Node.address without regard to a mapping.
func (re *reachability) localAddr() netip.AddrPort { return re.withPort(re.addresses().local) }

func (re *reachability) withPort(ip netip.Addr) netip.AddrPort {
	return netip.AddrPortFrom(ip, re.node.transport.Advertise.Port())
}

// signLocked puts the addresses and the role into this node's record. After an error nothing has changed. Node.mu is held.
func (re *reachability) signLocked(own addresses, leaf bool) error {
	n := re.node
	all := []netip.Addr{own.local, own.mapped.ip, own.other}
	switch {
	case leaf:
		// Only its neighbours dial a leaf, so it signs only its local address.
		own.mapped = mapping{}
		all = all[:1]
	case own.mapped.main:
		all = []netip.Addr{own.mapped.ip, own.local, own.other}
	}
	all = slices.Compact(slices.DeleteFunc(all, func(ip netip.Addr) bool { return !ip.IsValid() }))
	err := n.publisher.fitLocked(func(md *codec.Metadata) {
		md.Leaf = leaf
		md.Home = md.Home && !leaf
		md.Also = all[1:]
		md.At = all[0]
		if md.At == n.transport.Advertise.Addr() {
			// The record has the instance's first address anyway, and At only overrides it.
			md.At = netip.Addr{}
		}
	})
	if err == nil {
		re.own = own
	}
	return err
}

// setMappingLocked adds, changes or removes the mapped address of a member. Node.mu is held.
func (re *reachability) setMappingLocked(m mapping) error {
	n := re.node
	own := re.own
	before := own.mapped
	own.mapped = m
	if err := re.signLocked(own, n.selfLocked().Leaf); err != nil || re.own.mapped.ip == before.ip {
		// The same address, perhaps with other probers, is no news for the peers.
		return err
	}
	n.spawn(n.publisher.announceRecord)
	if !m.ip.IsValid() {
		n.log.Info("this node is no longer reachable at its mapped address", "addr", re.withPort(before.ip).String())
		return nil
	}
	n.log.Info("other networks reach this node at a mapped address", "addr", re.withPort(m.ip).String())
	if !slices.Contains(n.selfLocked().Addrs(), re.withPort(m.ip)) {
		n.log.Warn("the mapped address does not fit in this node's gossip record; shorten the node's tags, or advertise that address")
	}
	if before.scope == m.scope && !re.isOfHost(m.ip) { // the router has another address
		re.noteMoveLocked()
	}
	return nil
}

// dropMapping stops signing ip, if that is still the mapped address. What it has proved is open again.
func (re *reachability) dropMapping(ip netip.Addr) error {
	return re.node.publisher.update("withdraw the mapped address", func() error {
		if re.own.mapped.ip != ip {
			// A move or another prober has replaced the mapping during the check.
			return nil
		}
		re.proven = scopeHost
		return re.setMappingLocked(mapping{})
	})
}

// isOfHost reports whether an interface of this host has ip.
func (re *reachability) isOfHost(ip netip.Addr) bool {
	return slices.ContainsFunc(underlay.NetworksOf(re.node.transport.Network), func(p netip.Prefix) bool { return p.Addr() == ip })
}

// updateOtherFamily follows the host's address in the family that the local one is not of. It is for a node that is
// bound to a wildcard, which listens in both.
func (re *reachability) updateOtherFamily() {
	n := re.node
	if n.settings.Observer {
		return
	}
	before := re.addresses()
	other := seeds.OtherFamily(underlay.NetworksOf(n.transport.Network), before.local, before.other)
	if other == before.other {
		return
	}
	_ = n.publisher.update("sign an address", func() error { // the next poll tries again
		own := re.own
		own.other = other
		return re.signLocked(own, n.selfLocked().Leaf)
	})
}

// A node behind NAT may be reached at the address that its connections come from. The code below decides whether to sign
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
	return slices.ContainsFunc(re.node.gossipers(), func(r *roster.Record) bool {
		return r.Alive() && r.Name != re.node.name && slices.Contains(r.Addrs(), re.withPort(ip))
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
