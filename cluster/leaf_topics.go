package cluster

import (
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/topicdir"
	"github.com/parley-mesh/parley/internal/wiring"
)

// topicDirectory connects package topicdir to the node's table and control connections, and to package pubsub.
type topicDirectory struct {
	*topicdir.Directory
	node *Node
}

var (
	_ wiring.TopicDirectory = (*topicDirectory)(nil)
	_ topicdir.Host         = (*topicDirectory)(nil)
	_ controlProtocol       = (*topicDirectory)(nil)
)

func newTopicDirectory(n *Node) *topicDirectory {
	d := &topicDirectory{node: n}
	self := wiring.TopicInstance{Name: n.name, ID: n.instance}
	d.Directory = topicdir.New(topicdir.Config{Self: self, Context: n.ctx, Mu: &n.mu, Table: n.table, Host: d})
	return d
}

// TopicDirectory returns the node's directory, which works only if the node has an identity.
func (a nodeAPI) TopicDirectory() wiring.TopicDirectory {
	return a.topicDirectory
}

// Gossipers is like Node.Members, but omits leaves and is unordered. Its cost does not depend on the number of
// leaves.
func (a nodeAPI) Gossipers() (members []Member) {
	for _, r := range a.gossipers() {
		members = append(members, newMember(r))
	}
	return members
}

func (d *topicDirectory) View() wiring.TopicView {
	n := d.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	view := d.ViewLocked()
	window := n.homeServer.balancer.redialWindow()
	for _, hc := range n.presence.conns {
		if view.IsLeaf {
			window = max(window, hc.redialWindow)
		} else { // a member estimates the window, because homes announce it only to leaves
			window = max(window, time.Duration(len(hc.reportsAlive))*redialTimePerLeaf)
		}
	}
	view.IsLargeFleet = window > minRedialWindow
	return view
}

func (d *topicDirectory) Recipients(service string) map[string]bool {
	n := d.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	offers := make(map[string]bool)
	for r := range n.table.Gossipers() {
		if r.Alive() && r.Key != n.key {
			offers[r.Name] = !n.catalog.demandLocked(r, service).IsZero() || r.Offer(service) != ""
		}
	}
	return offers
}

// Node.mu is held.
func (d *topicDirectory) clientAdmittedLocked(c *client) { d.ClientAdmittedLocked(topicClient{c}) }

// Node.mu is held.
func (d *topicDirectory) clientDroppedLocked(c *client) { d.ClientDroppedLocked(topicClient{c}) }

func (d *topicDirectory) clientFrame(c *client, kind byte, body []byte) error {
	return d.ClientFrame(topicClient{c}, kind, body)
}

func (d *topicDirectory) appendForClient(b []byte, c *client) []byte {
	return d.AppendForClient(b, topicClient{c})
}

// Node.mu is held.
func (d *topicDirectory) homeConnectedLocked(hc *homeConn) { d.HomeConnectedLocked(topicHome{hc}) }

// Node.mu is held.
func (d *topicDirectory) homeDroppedLocked(hc *homeConn) { d.HomeDroppedLocked(topicHome{hc}) }

func (d *topicDirectory) homeFrame(hc *homeConn, kind byte, body []byte) error {
	return d.HomeFrame(topicHome{hc}, kind, body)
}

// Node.mu is held.
func (d *topicDirectory) recordStoredLocked(previous, r *roster.Record) {
	if d.node.identity != nil { // only a cluster with certificates can have leaves
		d.RecordStoredLocked(previous, r)
	}
}

func (d *topicDirectory) MayBeHome(r *roster.Record) bool { return mayBeHome(d.node.identity, r) }

func (d *topicDirectory) MayOffer(r *roster.Record, service string) bool {
	return r.Offer(service) != "" || unfetched(r, service)
}

// Node.mu is held.
func (d *topicDirectory) VouchesForLocked(key string) bool {
	return d.node.homeServer.vouchesForLocked(key)
}

// Node.mu is held.
func (d *topicDirectory) WatchesAnyLocked() bool { return d.node.presence.watchesAnyLocked() }

// Node.mu is held.
func (d *topicDirectory) WatchedHomeLocked(key string) topicdir.Home {
	if w := d.node.presence.watches[key]; w != nil && w.conn != nil {
		return topicHome{w.conn}
	}
	return nil
}

// Node.mu is held.
func (d *topicDirectory) IsIsolatedFormerLeafLocked() bool {
	return d.node.isAloneLocked() && d.node.homes.isFormerLeafLocked()
}

// Node.mu is held.
func (d *topicDirectory) ViewChangedLocked() { d.node.view.noteChange() }

type topicHome struct{ *homeConn }

func (h topicHome) Name() string             { return h.name }
func (h topicHome) RoundTrip() time.Duration { return h.conn.RoundTrip() }
func (h topicHome) Check()                   { h.conn.Check() }

func (h topicHome) Send(kind byte, body []byte) {
	if !h.conn.Send(kind, body) {
		h.conn.Close() // the next connection starts with the current state
	}
}

// Node.mu is held.
func (h topicHome) VouchesForLocked(key string) bool { return h.reportsAlive[key] }

type topicClient struct{ *client }

func (c topicClient) Record() *roster.Record { return c.record }
func (c topicClient) Wake()                  { c.conn.Wake() }

// Node.mu is held.
func (c topicClient) IsCaughtUpLocked() bool { return c.pending != nil && len(c.pending) == 0 }
