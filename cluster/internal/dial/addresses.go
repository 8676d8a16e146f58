package dial

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// An instance has a few candidate addresses: those in its record, and those at which this node has met its name, such
// as a seed's or a tunnel's. A TCP handshake proves none of them, since the same private address exists at many sites.

const (
	maxMet   = 2           // addresses for one name
	joinTime = time.Minute // for which a name that was met may be missing from the member list

)

type metAt struct {
	addr netip.AddrPort
	time time.Time
}

// NoteReached notes that a dial of addr has reached the named node.
func (d *Dialer) NoteReached(name string, addr netip.AddrPort) {
	r := d.Cluster.Current(name)
	d.mu.Lock()
	defer d.mu.Unlock()
	others := slices.DeleteFunc(d.met[name], func(m metAt) bool { return m.addr == addr })
	d.met[name] = append([]metAt{{addr, time.Now()}}, others...)
	if r != nil {
		d.adoptMetLocked(r)
	}
	if len(d.met[name]) > maxMet {
		d.met[name] = d.met[name][:maxMet]
	}
}

// adoptMetLocked forgets where r was met, if its record has that address. It becomes the winner, unless a cheaper one is
// in this host's own network. d.mu is held.
func (d *Dialer) adoptMetLocked(r *roster.Record) {
	if len(d.met[r.Name]) == 0 {
		return
	}
	signed := r.Addrs()
	var unsigned []metAt
	for _, m := range d.met[r.Name] {
		rank := slices.Index(signed, m.addr)
		switch {
		case rank < 0:
			unsigned = append(unsigned, m)
		case !r.Leaf && !slices.ContainsFunc(signed[:rank], d.isOnLink):
			p := d.pathOfLocked(r)
			p.winner = cmp.Or(p.winner, m.addr)
		}
	}
	d.met[r.Name] = unsigned
	if len(unsigned) == 0 {
		delete(d.met, r.Name)
	}
}

func (d *Dialer) isOnLink(addr netip.AddrPort) bool {
	return underlay.IsOnLink(d.Transport.Network, addr.Addr())
}

// isOwn reports whether a dial of addr would reach this very node.
func (d *Dialer) isOwn(addr netip.AddrPort) bool {
	bound := d.Transport.Bound
	if !bound.Addr().IsUnspecified() || addr.Port() != bound.Port() {
		return addr == bound
	}
	return slices.ContainsFunc(underlay.NetworksOf(d.Transport.Network), func(p netip.Prefix) bool { return p.Addr() == addr.Addr() })
}

// Candidates returns the addresses at which r may be, the best first. The node's lock may be held.
func (d *Dialer) Candidates(r *roster.Record) []netip.AddrPort {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.candidatesLocked(r)
}

// candidatesLocked is Candidates while d.mu is held. A leaf has some only for other leaves at its own site.
func (d *Dialer) candidatesLocked(r *roster.Record) (addrs []netip.AddrPort) {
	if r.Leaf {
		p := d.paths[r.Key]
		for _, addr := range r.Addrs() {
			near := d.isOnLink(addr) || p != nil && p.sameSite && addr.Addr().IsPrivate()
			if near && d.LeafDirect && !d.isOwn(addr) {
				addrs = append(addrs, addr)
			}
		}
		return addrs
	}
	addrs = r.Addrs()
	if wire.HasOnePort(r.Instance) && !r.Observer {
		for _, m := range d.met[r.Name] {
			addrs = append(addrs, m.addr)
		}
	}
	return addrs
}

// confidence says how far an address can be relied on.
type confidence int

const (
	unknown  confidence = iota // a search has to tell
	likely                     // the name was met there, and a search may find a better one
	presumed                   // it is the only one of its family, so it gets no proof before it fails
	proven
)

// chooseLocked returns the best address of r. d.mu is held.
func (d *Dialer) chooseLocked(r *roster.Record) (netip.AddrPort, confidence) {
	candidates := d.candidatesLocked(r)
	if p := d.paths[r.Key]; p != nil && slices.Contains(candidates, p.winner) {
		return p.winner, proven
	}
	signed := len(r.Addrs())
	switch {
	case r.Leaf:
		// The same private address exists at many sites, so a leaf's always needs a proof.
		return r.Addr, unknown
	case len(candidates) > signed:
		// The name was met at an address outside its record, such as a tunnel's.
		return candidates[signed], likely
	case d.isOwn(r.Addr) && wire.HasOnePort(r.Instance):
		// The member is at another site, and has the same private address as this node.
		return candidates[signed-1], unknown
	case signed == 1:
		return r.Addr, presumed
	}
	isV4 := r.Addr.Addr().Is4()
	rival := slices.IndexFunc(candidates, func(addr netip.AddrPort) bool { return addr != r.Addr && addr.Addr().Is4() == isV4 })
	hasFamily := slices.ContainsFunc(underlay.NetworksOf(d.Transport.Network), func(p netip.Prefix) bool { return p.Addr().Is4() == isV4 })
	switch {
	case !hasFamily:
		// This host has no address in the family of the main one.
		return candidates[signed-1], unknown
	case rival < 0:
		return r.Addr, presumed
	case r.Addr.Addr().IsPrivate() && !d.isOnLink(r.Addr):
		// The private address is probably in another network, so the mapped one is the better guess.
		return candidates[rival], unknown
	}
	return r.Addr, unknown
}

// Addr returns the best address that is known for the member r. The node's lock may be held.
func (d *Dialer) Addr(r *roster.Record) netip.AddrPort {
	if r.Key == d.Transport.Name {
		return r.Addr
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	addr, _ := d.chooseLocked(r)
	return addr
}

// PacketAddr returns where packets for r go: to an address in its record that has proved it, or to the main one.
// It starts a search if that is needed, and does not wait. The node's lock may be held.
func (d *Dialer) PacketAddr(r *roster.Record) netip.AddrPort {
	if r.Leaf || r.Key == d.Transport.Name {
		return r.Addr
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	addr, level := d.chooseLocked(r)
	if level < presumed {
		d.searchIfDueLocked(r)
	}
	if level == proven && slices.Contains(r.Addrs(), addr) { // any other may be shared with further nodes
		return addr
	}
	return r.Addr
}

// AwaitAddr is Addr after a search, if one is needed.
func (d *Dialer) AwaitAddr(ctx context.Context, r *roster.Record) netip.AddrPort {
	d.mu.Lock()
	_, level := d.chooseLocked(r)
	d.mu.Unlock()
	if level == unknown && r.Key != d.Transport.Name {
		_, _ = d.awaitSearch(ctx, r) // after a failure, the dial of the best guess tells why
	}
	return d.Addr(r)
}
