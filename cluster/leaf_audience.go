package cluster

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// If evaluating a client's selector takes longer than slowSelector, the home stops reading from that client for up to
// maxSelectorPause.
const (
	slowSelector     = time.Millisecond
	maxSelectorPause = 50 * time.Millisecond
)

var everyLeaf = wire.Selector{Kind: wire.SelectAll}

func leafNamed(name string) wire.Selector { return wire.Selector{Kind: wire.SelectName, Text: name} }

// audience is a home's index of which clients receive updates about which leaves. A client with Config.LeavesOnDemand
// chooses leaves with selectors (leaf_demand.go), and other clients get everyLeaf. Leaves receive updates about all
// members regardless of selectors.
//
// Selection is by name: if one instance matches, the client receives all instances of that name. Node.mu guards the
// fields.
type audience struct {
	idleProtocol
	node *Node

	clients  map[wire.Selector]map[*client]struct{}
	matching map[wire.Selector]map[string]struct{} // for each group or service selector, the names that may match it
}

func newAudience(n *Node) *audience {
	return &audience{
		node:     n,
		clients:  make(map[wire.Selector]map[*client]struct{}),
		matching: make(map[wire.Selector]map[string]struct{}),
	}
}

func (a *audience) clientFrame(c *client, kind byte, body []byte) error {
	if kind != wire.FrameWant {
		return nil
	}
	want, err := wire.ParseWant(body)
	if err != nil {
		return err
	}
	for _, s := range want.Add {
		begun := time.Now()
		if err := a.add(c, s); err != nil {
			return err
		}
		if took := time.Since(begun); took > slowSelector && s.Kind != wire.SelectName {
			await.Sleep(a.node.ctx, min(3*took, maxSelectorPause)) // pause, so that one client cannot monopolize Node.mu
		}
	}
	a.node.mu.Lock()
	defer a.node.mu.Unlock()
	if c.selectors == nil {
		c.selectors = make(map[wire.Selector]struct{})
	}
	for _, s := range want.Drop {
		a.dropLocked(c, s)
	}
	c.isSelective = true
	c.unanswered = want.Number
	c.conn.Wake()
	return nil
}

// add registers a selector for c, and queues the matching leaves that c does not have yet.
func (a *audience) add(c *client, s wire.Selector) error {
	a.node.mu.Lock()
	defer a.node.mu.Unlock()
	if len(c.selectors) >= wire.MaxSelectors || s.IsSearch() && wire.CountSearches(maps.Keys(c.selectors)) >= wire.MaxSearches {
		return fmt.Errorf("%s asked for more than %d leaves, or for more than %d groups and services", c.record.Name, wire.MaxSelectors, wire.MaxSearches)
	}
	if s.IsSearch() {
		a.matching[s] = a.searchLocked(s)
	}
	a.feedMatchesLocked(c, s)
	a.addLocked(c, s)
	return nil
}

// Node.mu is held.
func (a *audience) clientDroppedLocked(c *client) {
	for s := range c.selectors {
		a.dropLocked(c, s)
	}
}

// admitLocked selects all leaves for a client that has sent no selectors. Node.mu is held.
func (a *audience) admitLocked(c *client) {
	if c.selectors == nil {
		a.addLocked(c, everyLeaf)
	}
}

// Node.mu is held.
func (a *audience) addLocked(c *client, s wire.Selector) {
	if c.selectors == nil {
		c.selectors = make(map[wire.Selector]struct{})
	}
	addTo(a.clients, s, c)
	c.selectors[s] = struct{}{}
}

// Node.mu is held.
func (a *audience) dropLocked(c *client, s wire.Selector) {
	delete(c.selectors, s)
	removeFrom(a.clients, s, c)
	if a.clients[s] == nil {
		delete(a.matching, s)
	}
}

// Node.mu is held.
func (a *audience) searchLocked(s wire.Selector) map[string]struct{} {
	if names := a.matching[s]; names != nil {
		return names
	}
	names := make(map[string]struct{})
	if s.Kind == wire.SelectName {
		names[s.Text] = struct{}{}
		return names
	}
	for r := range a.node.table.All() {
		if r.Matches(s) {
			names[r.Name] = struct{}{}
		}
	}
	return names
}

// matchesLocked yields the instances of the names that match s. Node.mu is held.
func (a *audience) matchesLocked(s wire.Selector) iter.Seq[*roster.Record] {
	return func(yield func(*roster.Record) bool) {
		names := a.searchLocked(s)
		for name := range names {
			instances := a.node.table.Instances(name)
			if !anyMatches(instances, s) { // the name's records have changed or expired
				delete(names, name)
				continue
			}
			for _, r := range instances {
				if !yield(r) {
					return
				}
			}
		}
	}
}

func anyMatches(records []*roster.Record, s wire.Selector) bool {
	return slices.ContainsFunc(records, func(r *roster.Record) bool { return r.Matches(s) })
}

func anyIsMember(records []*roster.Record) bool {
	return slices.ContainsFunc(records, func(r *roster.Record) bool { return !r.Leaf })
}

// feedMatchesLocked queues for c the records that match s but none of c's existing selectors. Node.mu is held.
func (a *audience) feedMatchesLocked(c *client, s wire.Selector) {
	if c.pending == nil {
		return // c has not asked for the member list yet; startFeed will send the matches of all its selectors
	}
	for r := range a.matchesLocked(s) {
		if a.node.homeServer.feedsLocked(c, r) && !a.isSelectedLocked(c, r.Name) {
			c.pending[r.Key] = knownState{}
		}
	}
}

// isSelectedLocked reports whether c receives updates about name. Node.mu is held.
func (a *audience) isSelectedLocked(c *client, name string) bool {
	_, wantsAll := c.selectors[everyLeaf]
	_, wantsName := c.selectors[leafNamed(name)]
	if wantsAll || wantsName {
		return true
	}
	instances := a.node.table.Instances(name)
	for s := range c.selectors {
		if s.IsSearch() && anyMatches(instances, s) {
			return true
		}
	}
	return (c.record.Leaf || c.listsDown()) && anyIsMember(instances)
}

// selectionLocked returns the instances about which c receives updates. Node.mu is held.
func (a *audience) selectionLocked(c *client) (selection []*roster.Record) {
	table := a.node.table
	seen := make(map[*roster.Record]bool)
	add := func(records iter.Seq[*roster.Record]) {
		for r := range records {
			if !seen[r] && a.node.homeServer.feedsLocked(c, r) {
				seen[r] = true
				selection = append(selection, r)
			}
		}
	}
	if _, wantsAll := c.selectors[everyLeaf]; wantsAll {
		add(table.All())
		return selection
	}
	for r := range table.Gossipers() {
		add(slices.Values(table.Instances(r.Name)))
	}
	for s := range c.selectors {
		add(a.matchesLocked(s))
	}
	return selection
}

// ofLocked yields the clients whose selectors match one of the records, which are instances of name. A client may be
// yielded more than once. Node.mu is held.
func (a *audience) ofLocked(name string, records []*roster.Record) iter.Seq[*client] {
	selectors := []wire.Selector{everyLeaf, leafNamed(name)}
	for s, names := range a.matching {
		if anyMatches(records, s) {
			names[name] = struct{}{}
			selectors = append(selectors, s)
		}
	}
	return func(yield func(*client) bool) {
		for _, s := range selectors {
			for c := range a.clients[s] {
				if !yield(c) {
					return
				}
			}
		}
	}
}

// appendAnswerLocked appends the acknowledgment of c's latest FrameWant, if one is due. The caller must first have sent
// all of c's pending entries. Node.mu is held.
func (a *audience) appendAnswerLocked(b []byte, c *client) []byte {
	if c.unanswered == 0 {
		return b
	}
	count := func(status roster.Status) uint32 { return uint32(a.node.table.CountListed(status)) }
	answer := wire.Answer{Number: c.unanswered, Alive: count(roster.Alive), Left: count(roster.Left), Failed: count(roster.Failed)}
	c.unanswered = 0
	return control.AppendFrame(b, wire.FrameAnswer, answer.Append(nil))
}
