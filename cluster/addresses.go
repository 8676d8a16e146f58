package cluster

import (
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/underlay"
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
	if err := re.signLocked(own, n.publisher.saysLeafLocked()); err != nil || re.own.mapped.ip == before.ip {
		// The same address, perhaps with other probers, is no news for the peers.
		return err
	}
	n.spawn(n.publisher.announceRecord)
	if !m.ip.IsValid() {
		n.log.Info("this node is no longer reachable at its mapped address", "addr", re.withPort(before.ip).String())
		return nil
	}
	n.log.Info("other networks reach this node at a mapped address", "addr", re.withPort(m.ip).String())
	if !slices.Contains(n.table.Get(n.key).Addrs(), re.withPort(m.ip)) {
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
		return re.signLocked(own, n.publisher.saysLeafLocked())
	})
}
