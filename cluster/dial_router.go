package cluster

import (
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// router completes the dialer to an underlay.NodeRouter, with the answers of the parts above it.
type router struct {
	*dialer
	node *Node
}

// Router returns the router that finds routes to the services of other nodes and connects to them.
func (a nodeAPI) Router() underlay.NodeRouter { return router{a.dialer, a.Node} }

func (r router) OuterAddr() netip.AddrPort  { return r.node.reach.OuterAddr() }
func (r router) HomeError() error           { return r.node.leaf.Err() }
func (r router) Forgotten(name string) bool { return r.node.contacts.isForgotten(name) }

func (r router) Lineage(name string, instance uint64) underlay.Lineage {
	r.roster.RLock()
	defer r.roster.RUnlock()
	// Subscribe to the named node's record, which is needed to detect its restarts and to reach it without a home.
	r.node.demand.NeedNameLocked(name)
	lineage := underlay.Lineage{Former: r.table.Former(name)}
	if current := r.table.Current(name); current != nil {
		lineage.Current = current.Instance
	}
	lineage.Unknown = r.table.Get(roster.Key(name, instance)) == nil && !slices.Contains(lineage.Former, instance)
	return lineage
}
