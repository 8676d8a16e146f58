package cluster

import (
	"github.com/parley-mesh/parley/cluster/internal/catalog"
	"github.com/parley-mesh/parley/cluster/internal/home"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/presence"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/topicdir"
	"github.com/parley-mesh/parley/internal/wiring"
)

// topicDirectory connects package topicdir to the node's table and control connections, and to package pubsub.
type topicDirectory struct {
	*topicdir.Directory
	*core
	conns    *homeconn.Set
	contacts *contacts
	presence *presence.Tracker
	home     *home.Server
	catalog  *catalog.Catalog
}

var (
	_ wiring.TopicDirectory = (*topicDirectory)(nil)
	_ topicdir.Host         = (*topicDirectory)(nil)
)

func newTopicDirectory(c *core, homes *homeconn.Set, contacts *contacts, tracker *presence.Tracker, server *home.Server, catalog *catalog.Catalog) *topicDirectory {
	d := &topicDirectory{core: c, conns: homes, contacts: contacts, presence: tracker, home: server, catalog: catalog}
	self := wiring.TopicInstance{Name: c.name, ID: c.instance}
	d.Directory = topicdir.New(topicdir.Config{Self: self, Context: c.ctx, Mu: &c.roster.RWMutex, Table: c.table, Host: d})
	if c.identity == nil {
		return d // only a cluster with certificates can have leaves
	}
	c.roster.Changes.Subscribe(func(change roster.Change) { d.RecordStoredLocked(change.Previous, change.Record) })
	homes.Connected.Subscribe(func(hc *homeconn.Home) { d.HomeConnectedLocked(topicHome{hc}) })
	homes.Dropped.Subscribe(func(hc *homeconn.Home) { d.HomeDroppedLocked(topicHome{hc}) })
	homes.Frames.Add(func(hc *homeconn.Home, kind byte, body []byte) error { return d.HomeFrame(topicHome{hc}, kind, body) })
	server.Admitted.Subscribe(func(c *home.Client) { d.ClientAdmittedLocked(topicClient{c}) })
	server.Dropped.Subscribe(func(c *home.Client) { d.ClientDroppedLocked(topicClient{c}) })
	server.Frames.Add(func(c *home.Client, kind byte, body []byte) error { return d.ClientFrame(topicClient{c}, kind, body) })
	server.Writers = append(server.Writers, func(b []byte, c *home.Client) []byte { return d.AppendForClient(b, topicClient{c}) })
	return d
}

// TopicDirectory returns the node's directory, which works only if the node has an identity.
func (a nodeAPI) TopicDirectory() wiring.TopicDirectory { return a.topicDirectory }

// Gossipers is like Node.Members, but omits leaves and is unordered. Its cost does not depend on the number of
// leaves.
func (a nodeAPI) Gossipers() (members []Member) {
	for _, r := range a.roster.Gossipers() {
		members = append(members, newMember(r))
	}
	return members
}

func (d *topicDirectory) View() wiring.TopicView {
	d.roster.RLock()
	defer d.roster.RUnlock()
	view := d.ViewLocked()
	view.IsLargeFleet = d.home.IsLargeFleetLocked()
	return view
}

func (d *topicDirectory) Recipients(service string) map[string]bool {
	d.roster.RLock()
	defer d.roster.RUnlock()
	offers := make(map[string]bool)
	for r := range d.table.Gossipers() {
		if r.Alive() && r.Key != d.key {
			offers[r.Name] = !d.catalog.DemandLocked(r, service).IsZero() || r.Offer(service) != ""
		}
	}
	return offers
}

func (d *topicDirectory) MayBeHome(r *roster.Record) bool { return d.roster.MayBeHome(r) }

func (d *topicDirectory) MayOffer(r *roster.Record, service string) bool {
	return r.Offer(service) != "" || r.NeedsFetch(service)
}

func (d *topicDirectory) VouchesForLocked(key string) bool { return d.conns.VouchesForLocked(key) }
func (d *topicDirectory) WatchesAnyLocked() bool           { return d.presence.WatchesAnyLocked() }

func (d *topicDirectory) WatchedHomeLocked(key string) topicdir.Home {
	if hc := d.presence.WatchedLocked(key); hc != nil {
		return topicHome{hc}
	}
	return nil
}

func (d *topicDirectory) IsIsolatedFormerLeafLocked() bool {
	return d.roster.IsAloneLocked() && d.contacts.isFormerLeafLocked()
}

func (d *topicDirectory) ViewChangedLocked() { d.roster.Wake() }

type topicHome struct{ *homeconn.Home }

func (h topicHome) Name() string                     { return h.Home.Name }
func (h topicHome) Send(kind byte, body []byte)      { h.SendOrClose(kind, body) }
func (h topicHome) VouchesForLocked(key string) bool { return h.Alive[key] }

type topicClient struct{ *home.Client }

func (c topicClient) Record() *roster.Record { return c.Client.Record }
