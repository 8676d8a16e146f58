package reach

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// addresses holds the addresses in this node's signed record. With Config.Advertise, only local is set.
type addresses struct {
	local  netip.Addr // configured, or one of the host's
	mapped mapping
	other  netip.Addr // the host's address in the other IP family
}

// mapping is a NAT-mapped address at which a prober has seen and reached this node, such as a cloud machine's public
// address.
type mapping struct {
	ip    netip.Addr // zero if there is no mapping
	scope scope      // network distance of the probers that can verify the mapping
	sole  string     // the only prober that has confirmed the mapping; "" if it needs no second confirmation

	// main puts the mapping first in the record, which makes it the member's Addr. An established member sets main only
	// if its previous mapping had it, so that the address which its peers already dial does not change.
	main bool
}

func (re *Monitor) addresses() addresses {
	re.Roster.RLock()
	defer re.Roster.RUnlock()
	return re.own
}

// LocalAddr returns this node's gossip address on its own host.
func (re *Monitor) LocalAddr() netip.AddrPort { return re.withPort(re.addresses().local) }

func (re *Monitor) withPort(ip netip.Addr) netip.AddrPort {
	return netip.AddrPortFrom(ip, re.port.Advertise.Port())
}

// signLocked stores the addresses and the leaf flag in this node's record. On error, nothing changes.
func (re *Monitor) signLocked(own addresses, leaf bool) error {
	all := []netip.Addr{own.local, own.mapped.ip, own.other}
	switch {
	case leaf:
		// Only nodes on the local network dial a leaf, so it announces only its local address.
		own.mapped = mapping{}
		all = all[:1]
	case own.mapped.main:
		all = []netip.Addr{own.mapped.ip, own.local, own.other}
	}
	all = slices.Compact(slices.DeleteFunc(all, func(ip netip.Addr) bool { return !ip.IsValid() }))
	err := re.Publisher.FitLocked(func(md *wirefmt.Metadata) {
		md.Leaf = leaf
		md.Home = md.Home && !leaf
		md.Also = all[1:]
		md.At = all[0]
		if md.At == re.port.Advertise.Addr() {
			// The record always has the instance's initial address, so At is needed only to override it.
			md.At = netip.Addr{}
		}
	})
	if err == nil {
		re.own = own
	}
	return err
}

func (re *Monitor) setMappingLocked(m mapping) error {
	own := re.own
	before := own.mapped
	own.mapped = m
	if err := re.signLocked(own, re.Roster.IsLeaf()); err != nil || re.own.mapped.ip == before.ip {
		return err
	}
	re.Go(re.Publisher.AnnounceRecord)
	if !m.ip.IsValid() {
		re.Log.Info("this node is no longer reachable at its mapped address", "addr", re.withPort(before.ip).String())
		return nil
	}
	re.Log.Info("other networks reach this node at a mapped address", "addr", re.withPort(m.ip).String())
	if !slices.Contains(re.Roster.SelfLocked().Addrs(), re.withPort(m.ip)) {
		re.Log.Warn("the mapped address does not fit in this node's gossip record; shorten the node's tags, or advertise that address")
	}
	if before.scope == m.scope && !seeds.IsOfHost(re.port.Network, m.ip) { // the router's address has changed
		re.Dialer.NoteMove()
	}
	return nil
}

// dropMapping withdraws ip if it is still the mapped address, and resets the scope in which the node is known to be
// reachable.
func (re *Monitor) dropMapping(ip netip.Addr) error {
	return re.Publisher.Update("withdraw the mapped address", func() error {
		if re.own.mapped.ip != ip {
			return nil
		}
		re.proven = scopeHost
		return re.setMappingLocked(mapping{})
	})
}

// updateOtherFamily refreshes the host's address in the other IP family. It applies to a node bound to a wildcard
// address, which listens in both families.
func (re *Monitor) updateOtherFamily() {
	if re.Observer {
		return
	}
	before := re.addresses()
	other := seeds.OtherFamily(underlay.NetworksOf(re.port.Network), before.local, before.other)
	if other == before.other {
		return
	}
	_ = re.Publisher.Update("sign an address", func() error { // on error, the next poll tries again
		own := re.own
		own.other = other
		return re.signLocked(own, re.Roster.IsLeaf())
	})
}

// A node behind NAT may be reachable at the public source address of its own connections. The code below decides
// whether to announce that address. It uses ordinary dial-backs.

// repeatedProofs is how many more dial-backs must arrive at a mapped address after the first. This rules out a load
// balancer, which would send some of them to other nodes.
const repeatedProofs = 8

// secondOpinions is the maximum number of other probers that are asked to confirm a mapping.
const secondOpinions = 3

func (re *Monitor) mayMap() bool {
	return re.Advertise.Host == "" && !re.Observer && !re.addresses().local.IsLoopback()
}

// isPlausible reports whether to believe the prober at addr when it reports seen as this node's address. A prober on
// the internet must not direct the cluster to a private network, nor a prober on the local network direct it to the
// internet.
func (re *Monitor) isPlausible(addr netip.AddrPort, seen netip.Addr) bool {
	local := re.addresses().local
	if seen == local || seen == addr.Addr() || !seen.IsGlobalUnicast() || addr.Addr().IsLoopback() {
		return false
	}
	alike := re.scopeOf(seen, local) == re.scopeOf(addr.Addr(), local) && seeds.IsPublic(seen) == seeds.IsPublic(addr.Addr())
	return alike || seeds.IsOfHost(re.port.Network, seen)
}

// searchMapping returns a mapping if the prober at addr can reach this node at the address seen, and the zero mapping
// otherwise. If seen is zero, it first asks the prober which address it sees.
func (re *Monitor) searchMapping(ctx context.Context, addr netip.AddrPort, seen netip.Addr) mapping {
	if !seen.IsValid() {
		v, err := re.AskWhereSeen(ctx, addr)
		if err != nil {
			return mapping{}
		}
		seen = v.SeenAs
	}
	if !re.isPlausible(addr, seen) || re.isClaimed(seen) {
		return mapping{}
	}
	timeout := quickDialBack
	if re.NoLeaf == nil && re.needsCheck() {
		// Use a short timeout, because this check delays a join or an address change. If it fails wrongly, the node
		// only becomes a leaf, and checks again soon.
		timeout = shortDialBack
	}
	v, err := re.checkDialBack(ctx, addr, re.withPort(seen), timeout)
	if err != nil || v.Cause != nil || v.Member == re.Name {
		return mapping{}
	}
	m := mapping{ip: seen, scope: re.scopeOf(addr.Addr(), re.addresses().local)}
	if seeds.IsOfHost(re.port.Network, seen) {
		// Skip the further checks: an address of this host is neither a load balancer's nor forged.
		return m
	}
	if !re.alwaysArrives(ctx, addr, seen) {
		return mapping{}
	}
	m.sole = v.Member
	return re.corroborate(ctx, m)
}

func (re *Monitor) isClaimed(ip netip.Addr) bool {
	return slices.ContainsFunc(re.Roster.Gossipers(), func(r *roster.Record) bool {
		return r.Alive() && r.Name != re.Name && slices.Contains(r.Addrs(), re.withPort(ip))
	})
}

func (re *Monitor) alwaysArrives(ctx context.Context, addr netip.AddrPort, ip netip.Addr) bool {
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

// needs reports whether m lacks a second confirmation, and prober w can provide it.
func (m mapping) needs(w prober) bool { return m.sole != "" && w.Name != m.sole && w.scope == m.scope }

// corroborate asks other probers to confirm m, because a single prober could claim any address and deliver the
// dial-back itself. If one confirms the mapping, the result is m with sole cleared. The result is the zero mapping if
// the probers contradict m, and m unchanged if none can tell.
func (re *Monitor) corroborate(ctx context.Context, m mapping) mapping {
	others := slices.DeleteFunc(re.probers(), func(w prober) bool { return !m.needs(w) })
	result := m
	for _, w := range others[:min(len(others), secondOpinions)] {
		addr := re.Dialer.AwaitAddr(ctx, w.Record)
		if re.scopeOf(addr.Addr(), re.addresses().local) != m.scope {
			continue // the prober turned out to be in a different scope
		}
		v, err := re.checkDialBack(ctx, addr, re.withPort(m.ip), quickDialBack)
		if err != nil || v.Member == m.sole || v.Member == re.Name {
			continue
		}
		if v.Cause == nil || v.SeenAs == m.ip && v.Cause != errOtherAnswer {
			// The prober reached this node at the mapped address, or at least sees the same address and found no other
			// node behind it.
			m.sole = ""
			return m
		}
		result = mapping{}
	}
	if result != m {
		re.Quiet.Warn("a member reports an address for this node that other members do not confirm; advertise the address if it is correct",
			"peer", m.sole, "addr", re.withPort(m.ip).String())
	}
	return result
}

// reviewMapping asks more probers to verify an announced mapping that only one has confirmed, and withdraws the mapping
// if they contradict it.
func (re *Monitor) reviewMapping(m mapping) error {
	reviewed := re.corroborate(re.Ctx, m)
	if !reviewed.ip.IsValid() {
		return re.dropMapping(m.ip)
	}
	re.Roster.Lock()
	defer re.Roster.Unlock()
	// A move or another check may have replaced the mapping meanwhile.
	if re.own.mapped == m {
		re.own.mapped = reviewed
	}
	return nil
}
