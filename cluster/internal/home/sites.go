package home

import (
	"maps"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// sites tells each leaf which other leaves are on its local network, its site. A leaf sends its site ID to its homes,
// which forward it to the members that watch them. A site with more than wire.MaxNeighbors leaves gets an empty list, to
// bound the cost.
//
// A site is only a hint about which records to fetch, so it is not signed. The roster's lock guards the fields.
type sites struct {
	part.Env
	leaves map[string]*Client // those of the Server

	// Every member keeps these fields, because it may become a home.
	siteOf   map[string]uint64 // by the leaf's name
	leavesAt map[uint64]map[string]struct{}
	sweepAt  int // size of siteOf that triggers sweepLocked

	readers map[uint64]map[*Client]struct{} // by site, the leaves that receive its list
	reading map[*Client]uint64
	stale   map[*Client]struct{}            // the leaves whose list has changed
	unsent  map[*Client]map[string]struct{} // by watcher, the leaves whose site must still be sent
}

func serveSites(server *Server) {
	s := &sites{
		Env:      server.Env,
		leaves:   server.leaves,
		siteOf:   make(map[string]uint64),
		leavesAt: make(map[uint64]map[string]struct{}),
		readers:  make(map[uint64]map[*Client]struct{}),
		reading:  make(map[*Client]uint64),
		stale:    make(map[*Client]struct{}),
		unsent:   make(map[*Client]map[string]struct{}),
	}
	server.Roster.Changes.Subscribe(s.recordStoredLocked)
	server.Conns.Frames.Add(s.homeFrame)
	server.Admitted.Subscribe(s.clientAdmittedLocked)
	server.Dropped.Subscribe(s.clientDroppedLocked)
	server.Frames.Add(s.clientFrame)
	server.Writers = append(server.Writers, s.appendForClient)
}

// homeFrame records the site of another home's leaf.
func (s *sites) homeFrame(_ *homeconn.Home, kind byte, body []byte) error {
	if kind != wire.FrameSite {
		return nil
	}
	site, err := wire.ParseSite(body)
	s.Roster.Lock()
	defer s.Roster.Unlock()
	if err == nil && !s.Roster.IsLeaf() && s.Table.Current(site.Leaf) != nil {
		s.moveLocked(site)
	}
	return err
}

// clientAdmittedLocked queues the sites of this home's leaves for a new watching member.
func (s *sites) clientAdmittedLocked(c *Client) {
	if c.Record.Leaf || c.Record.Observer {
		return
	}
	s.unsent[c] = make(map[string]struct{}, len(s.reading))
	for leaf := range s.reading {
		s.unsent[c][leaf.Record.Name] = struct{}{}
	}
}

func (s *sites) clientFrame(c *Client, kind byte, body []byte) error {
	if kind != wire.FrameSite || !c.Record.Leaf || c.Record.Observer {
		return nil
	}
	site, err := wire.ParseSite(body)
	if err != nil {
		return err
	}
	site.Leaf = c.Record.Name
	s.Roster.Lock()
	defer s.Roster.Unlock()
	s.clientDroppedLocked(c)
	s.moveLocked(site)
	if site.ID != 0 {
		s.reading[c] = site.ID
		addTo(s.readers, site.ID, c)
		s.stale[c] = struct{}{}
		c.Wake()
		s.notifyWatchersLocked(site.Leaf)
	}
	return nil
}

func (s *sites) recordStoredLocked(c roster.Change) {
	if r := c.Record; c.Previous == nil && r.Leaf && s.siteOf[r.Name] != 0 && s.leaves[r.Key] != nil {
		s.notifyWatchersLocked(r.Name) // resend, because a watcher ignores the site of a leaf that it does not list yet
	}
}

func (s *sites) notifyWatchersLocked(name string) {
	for watcher, names := range s.unsent {
		names[name] = struct{}{}
		watcher.Wake()
	}
}

// clientDroppedLocked stops sending updates to c. A leaf stays in siteOf, since it may only be asleep.
func (s *sites) clientDroppedLocked(c *Client) {
	removeFrom(s.readers, s.reading[c], c)
	delete(s.reading, c)
	delete(s.stale, c)
	delete(s.unsent, c)
}

// moveLocked records the site of a leaf.
func (s *sites) moveLocked(site wire.Site) {
	if len(s.siteOf) > s.sweepAt {
		s.sweepLocked()
	}
	former := s.siteOf[site.Leaf]
	if former == site.ID {
		return
	}
	delete(s.siteOf, site.Leaf)
	removeFrom(s.leavesAt, former, site.Leaf)
	s.noteChangeLocked(former)
	if site.ID != 0 {
		s.siteOf[site.Leaf] = site.ID
		addTo(s.leavesAt, site.ID, site.Leaf)
		s.noteChangeLocked(site.ID)
	}
}

// sweepLocked forgets the sites of leaves that are no longer in the table.
func (s *sites) sweepLocked() {
	s.sweepAt = 2*len(s.siteOf) + wire.MaxNeighbors
	// Keep connected leaves too, because a new leaf reports its site before its record is in the table.
	connected := make(map[string]bool)
	for c := range s.reading {
		connected[c.Record.Name] = true
	}
	for name := range s.siteOf {
		if s.Table.Current(name) == nil && !connected[name] {
			s.moveLocked(wire.Site{Leaf: name})
		}
	}
}

// noteChangeLocked schedules a new neighbor list for a site's leaves after a leaf has joined or left the site.
func (s *sites) noteChangeLocked(site uint64) {
	if len(s.leavesAt[site]) > wire.MaxNeighbors+1 {
		return // the site is too large, so its list stays empty
	}
	for c := range s.readers[site] {
		s.stale[c] = struct{}{}
		c.Wake()
	}
}

func (s *sites) appendForClient(b []byte, c *Client) []byte {
	s.Roster.Lock()
	defer s.Roster.Unlock()
	if _, isStale := s.stale[c]; isStale {
		delete(s.stale, c)
		var names wire.Neighbors
		if leaves := s.leavesAt[s.reading[c]]; len(leaves) <= wire.MaxNeighbors {
			names = slices.Collect(maps.Keys(leaves))
		}
		return control.AppendFrame(b, wire.FrameNeighbors, names.Append(nil))
	}
	if !c.IsCaughtUpLocked() {
		return b // send the member entries first
	}
	for name := range s.unsent[c] {
		if len(b) >= feedBatch {
			break
		}
		delete(s.unsent[c], name)
		b = control.AppendFrame(b, wire.FrameSite, wire.Site{Leaf: name, ID: s.siteOf[name]}.Append(nil))
	}
	return b
}

func addTo[K, V comparable](sets map[K]map[V]struct{}, key K, value V) {
	if sets[key] == nil {
		sets[key] = make(map[V]struct{})
	}
	sets[key][value] = struct{}{}
}

func removeFrom[K, V comparable](sets map[K]map[V]struct{}, key K, value V) {
	delete(sets[key], value)
	if len(sets[key]) == 0 {
		delete(sets, key)
	}
}
