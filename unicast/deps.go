package unicast

import (
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
)

// deps holds the optional interfaces of the Directory that was passed to Listen.
//
// The optional interfaces of handlers are not resolved here, because a Mux selects a handler for each topic at run time.
type deps struct {
	router     underlay.Router // if nil, peers are dialed at their advertised ports
	generation *atomic.Uint64  // if nil, lookups are not cached
	lineages   underlay.Lineages
	fetcher    wiring.ServiceFetcher
	versions   wiring.VersionChecker
	instances  wiring.InstanceWatcher // if nil, only the current instance of each node is known

	groups      wiring.GroupDirectory // if nil, groups are not supported
	ownGroups   wiring.OwnGroupLister // if nil, the groups of all nodes are searched
	groupPolicy wiring.GroupPolicy    // may be nil; see Messenger.mayEnter
	overdue     wiring.OverdueLister
}

func resolveDeps(dir Directory) deps {
	d := deps{
		router:     wiring.RouterOf(dir),
		generation: wiring.GenerationOf(dir),
		fetcher:    wiring.ServiceFetcherOf(dir),
		versions:   wiring.VersionCheckerOf(dir),
	}
	d.lineages = underlay.LineagesOf(d.router)
	d.instances, _ = friend.As[wiring.InstanceWatcher](dir)
	d.groups, _ = dir.(wiring.GroupDirectory)
	d.ownGroups, _ = friend.AsExact[wiring.OwnGroupLister](dir)
	d.groupPolicy, _ = dir.(wiring.GroupPolicy)
	d.overdue = wiring.OverdueListerOf(d.groups)
	return d
}

var (
	_ Limiter       = (*limited)(nil)
	_ wrapper       = (*limited)(nil)
	_ wrapper       = borrowed{}
	_ StreamHandler = (*Mux)(nil)
)
