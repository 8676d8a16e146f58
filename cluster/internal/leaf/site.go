package leaf

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// site lets the leaves on one local network track each other, so that they can still connect while no home is
// reachable. The leaf tells its homes the site's ID, and they reply with the names of the leaves there.
type site struct {
	id        uint64
	behindNAT bool              // id is derived from a public address
	neighbors map[string]func() // by name, the function that releases its selector
}

// siteID identifies the local network of a connection source. The same private network exists at many sites, so the
// ID includes the router's public address. It returns 0 for a connection that does not leave the host.
func siteID(p homeconn.Source, networks []netip.Prefix) (id uint64, behindNAT bool) {
	i := slices.IndexFunc(networks, func(network netip.Prefix) bool { return network.Addr() == p.Local })
	if i < 0 || p.Local.IsLoopback() {
		return 0, false
	}
	var router netip.Addr
	if p.SeenAs != p.Local {
		router = p.SeenAs
	}
	return wire.DigestOf(fmt.Append(nil, networks[i].Masked(), " ", router)), router.IsValid()
}

// sendSiteLocked sends this leaf's site ID to a new home, or to all homes if the ID has changed.
func (l *Leaf) sendSiteLocked(hc *homeconn.Home) {
	if !l.Roster.IsLeaf() {
		return
	}
	receivers := []*homeconn.Home{hc}
	id, behindNAT := siteID(hc.Source, underlay.NetworksOf(l.Network))
	// Prefer an ID that includes the router's public address, which a home inside the site cannot see.
	if isOnly := len(l.Conns.Homes) == 1; id != l.site.id && (isOnly || behindNAT && !l.site.behindNAT) {
		l.site.id, l.site.behindNAT = id, behindNAT
		l.trackLocked(nil)
		receivers = l.Conns.Homes
	}
	for _, hc := range receivers {
		hc.Send(wire.FrameSite, wire.Site{Leaf: l.Name, ID: l.site.id}.Append(nil))
	}
}

func (l *Leaf) handleNeighbors(_ *homeconn.Home, kind byte, body []byte) error {
	if kind != wire.FrameNeighbors {
		return nil
	}
	names, err := wire.ParseNeighbors(body)
	if err != nil {
		return err
	}
	l.Roster.Lock()
	defer l.Roster.Unlock()
	l.trackLocked(names)
	return nil
}

// trackLocked subscribes this leaf to the records of the named neighbors, and releases the selectors of all others. A
// released selector stays active for a while, so an incomplete list from a home that has just started does no harm.
func (l *Leaf) trackLocked(names []string) {
	for name, release := range l.site.neighbors {
		if !slices.Contains(names, name) {
			release()
			delete(l.site.neighbors, name)
		}
	}
	for _, name := range names {
		if l.site.neighbors[name] == nil && name != l.Name {
			l.site.neighbors[name] = l.Demand.HoldLocked(wire.LeafNamed(name))
		}
	}
}
