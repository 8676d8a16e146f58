package dial

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// path is what this node has found out about the ways to one instance. Dialer.mu guards it.
type path struct {
	winner    netip.AddrPort // the address that has last proved the instance
	former    netip.AddrPort // the same, but a failed search for a leaf does not clear it
	suspected bool           // a connection has failed its user, and no address has proved the instance since
	search    *search        // the latest
	searches  retries
	trip      time.Duration // of TCP's latest handshake with the instance

	route    underlay.Route       // of the latest dial
	avoided  map[string]time.Time // third nodes that have not helped, or a leaf for its call-backs, and until when
	relaysAt time.Time            // no relay is asked before

	punchState   punchState
	start        start
	punchRetries retries
	introduced   bool // to that leaf, whichever has called
	sameSite     bool // a home sees that leaf and this node at one address
	punchByIPv4  bool // a home has seen only one of the two come by IPv6
}

// retries spaces the repetitions of something that fails.
type retries struct {
	due      time.Time
	failures int
}

func (r *retries) isDue() bool { return !time.Now().Before(r.due) }

func (r *retries) postpone(backoff await.Backoff) {
	r.due = time.Now().Add(backoff.After(r.failures))
	r.failures++
}

// pathOfLocked returns the path of an instance. d.mu is held.
func (d *Dialer) pathOfLocked(r *roster.Record) *path {
	p := d.paths[r.Key]
	if p == nil {
		p = new(path)
		d.paths[r.Key] = p
	}
	return p
}

// known returns a copy of the path of an instance. Its map and its search may not be used.
func (d *Dialer) known(r *roster.Record) path {
	d.mu.Lock()
	defer d.mu.Unlock()
	if p := d.paths[r.Key]; p != nil {
		return *p
	}
	return path{}
}

func (d *Dialer) update(r *roster.Record, change func(*path)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	change(d.pathOfLocked(r))
}

// roundTrip returns that of the direct way to r, or 0.
func (d *Dialer) roundTrip(r *roster.Record) time.Duration {
	return cmp.Or(d.probedTrip(r), d.known(r).trip)
}

// probedTrip returns the round trip of the latest probe that r has answered since this node last moved, or 0.
func (d *Dialer) probedTrip(r *roster.Record) time.Duration {
	trip, sent := d.Transport.RoundTrip(r.Key)
	d.mu.Lock()
	defer d.mu.Unlock()
	if sent.Before(d.movedAt) {
		return 0
	}
	return trip
}

func (d *Dialer) noteRoute(r *roster.Record, route underlay.Route) {
	switch route.Kind {
	case underlay.RouteDirect:
		d.Counts.Direct.Add(1)
	case underlay.RouteCallBack:
		d.Counts.CalledBack.Add(1)
	case underlay.RoutePunched:
		d.Counts.Punched.Add(1)
	case underlay.RouteRelayed:
		d.Counts.Relayed.Add(1)
	}
	d.update(r, func(p *path) { p.route = route })
}

// Route implements underlay.Paths. Before the first dial it tells where gossip has reached the node.
func (d *Dialer) Route(node string) underlay.Route {
	r := d.Cluster.Current(node)
	if !r.Alive() || r.Key == d.Transport.Name {
		return underlay.Route{}
	}
	probed := d.roundTrip(r) > 0 && !r.Leaf
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.pathOfLocked(r)
	if p.route.Kind != underlay.RouteUnknown {
		return p.route
	}
	addr, level := d.chooseLocked(r)
	if level == unknown || level == presumed && !probed {
		// Nothing has reached the node at any address yet.
		return underlay.Route{}
	}
	return underlay.Route{Kind: underlay.RouteDirect, Addr: addr}
}

// Suspect implements underlay.Paths.
func (d *Dialer) Suspect(node, via string) {
	r := d.Cluster.Current(node)
	switch {
	case r == nil || !wire.HasOnePort(r.Instance):
		// The dialer chooses no way to such a node.
	case via != "":
		d.avoid(r, via)
	case r.Leaf && d.isCalledBack():
		// The connection was a call-back, which the leaf's own name stands for.
		d.avoid(r, r.Name)
	case r.Leaf:
		d.update(r, func(p *path) {
			p.suspected = p.winner.IsValid()
			if p.route.Kind == underlay.RoutePunched { // the next meeting would succeed too, so only a retry's ping counts
				p.punchState = punchFailed
			}
		})
	case len(d.Candidates(r)) > 1 || len(d.relaysFor(r)) > 0: // else a proof would only delay the one way
		d.update(r, func(p *path) { p.suspected = true })
	}
}

// NoteRecord follows each change of the member list. previous may be nil. The node's lock may be held.
func (d *Dialer) NoteRecord(previous, r *roster.Record) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch p := d.paths[r.Key]; {
	case p == nil || previous == nil:
		// Nothing is known that could be out of date.
	case r.Leaf != previous.Leaf, r.Addr != previous.Addr, r.HomeList.Moves != previous.HomeList.Moves:
		// The node is somewhere else now, so nothing that was found out still holds.
		delete(d.paths, r.Key)
	case r.Alive() && !previous.Alive(), !slices.Equal(r.Addrs(), previous.Addrs()):
		// What has failed may work now, so the pauses end.
		p.searches = retries{}
		p.punchRetries = retries{}
	}
	if r.Alive() && !r.Observer {
		d.adoptMetLocked(r)
	}
}

// ForgetAll follows a move of this node. The node's lock may be held.
func (d *Dialer) ForgetAll() {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.paths)
	d.movedAt = time.Now()
}

// ExpireLocked forgets the instances and names that table no longer has. The node's lock is held.
func (d *Dialer) ExpireLocked(table *roster.Table) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.paths, func(key string, _ *path) bool { return table.Get(key) == nil })
	maps.DeleteFunc(d.met, func(name string, met []metAt) bool {
		return table.Current(name) == nil && time.Since(met[0].time) > joinTime
	})
}
