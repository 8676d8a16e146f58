package home

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/part"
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

// audience is a home's index of which clients receive updates about which leaves. A client that tracks leaves on demand
// chooses them with selectors (package demand), and other clients get wire.EveryLeaf. Leaves receive updates about all
// members regardless of selectors.
//
// Selection is by name: if one instance matches, the client receives all instances of that name. The roster's lock
// guards the fields.
type audience struct {
	part.Env
	leaves map[string]*Client // those of the Server

	clients  map[wire.Selector]map[*Client]struct{}
	matching map[wire.Selector]map[string]struct{} // for each group or service selector, the names that may match it
}

func newAudience(s *Server) *audience {
	a := &audience{
		Env:      s.Env,
		leaves:   s.leaves,
		clients:  make(map[wire.Selector]map[*Client]struct{}),
		matching: make(map[wire.Selector]map[string]struct{}),
	}
	s.Frames.Add(a.clientFrame)
	s.Dropped.Subscribe(a.clientDroppedLocked)
	return a
}

func (a *audience) clientFrame(c *Client, kind byte, body []byte) error {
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
			await.Sleep(a.Ctx, min(3*took, maxSelectorPause)) // pause, so that one client cannot monopolize the roster's lock
		}
	}
	a.Roster.Lock()
	defer a.Roster.Unlock()
	if c.selectors == nil {
		c.selectors = make(map[wire.Selector]struct{})
	}
	for _, s := range want.Drop {
		a.dropLocked(c, s)
	}
	c.isSelective = true
	c.unanswered = want.Number
	c.Wake()
	return nil
}

// add registers a selector for c, and queues the matching leaves that c does not have yet.
func (a *audience) add(c *Client, s wire.Selector) error {
	a.Roster.Lock()
	defer a.Roster.Unlock()
	if len(c.selectors) >= wire.MaxSelectors || s.IsSearch() && wire.CountSearches(maps.Keys(c.selectors)) >= wire.MaxSearches {
		return fmt.Errorf("%s asked for more than %d leaves, or for more than %d groups and services", c.Record.Name, wire.MaxSelectors, wire.MaxSearches)
	}
	if s.IsSearch() {
		a.matching[s] = a.searchLocked(s)
	}
	a.feedMatchesLocked(c, s)
	a.addLocked(c, s)
	return nil
}

func (a *audience) clientDroppedLocked(c *Client) {
	for s := range c.selectors {
		a.dropLocked(c, s)
	}
}

// admitLocked selects all leaves for a client that has sent no selectors.
func (a *audience) admitLocked(c *Client) {
	if c.selectors == nil {
		a.addLocked(c, wire.EveryLeaf)
	}
}

func (a *audience) addLocked(c *Client, s wire.Selector) {
	if c.selectors == nil {
		c.selectors = make(map[wire.Selector]struct{})
	}
	addTo(a.clients, s, c)
	c.selectors[s] = struct{}{}
}

func (a *audience) dropLocked(c *Client, s wire.Selector) {
	delete(c.selectors, s)
	removeFrom(a.clients, s, c)
	if a.clients[s] == nil {
		delete(a.matching, s)
	}
}

func (a *audience) searchLocked(s wire.Selector) map[string]struct{} {
	if names := a.matching[s]; names != nil {
		return names
	}
	names := make(map[string]struct{})
	if s.Kind == wire.SelectName {
		names[s.Text] = struct{}{}
		return names
	}
	for r := range a.Table.All() {
		if r.Matches(s) {
			names[r.Name] = struct{}{}
		}
	}
	return names
}

// matchesLocked yields the instances of the names that match s.
func (a *audience) matchesLocked(s wire.Selector) iter.Seq[*roster.Record] {
	return func(yield func(*roster.Record) bool) {
		names := a.searchLocked(s)
		for name := range names {
			instances := a.Table.Instances(name)
			if !roster.AnyMatches(instances, s) { // the name's records have changed or expired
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

// feedMatchesLocked queues for c the records that match s but none of c's existing selectors.
func (a *audience) feedMatchesLocked(c *Client, s wire.Selector) {
	if c.pending == nil {
		return // c has not asked for the member list yet; startFeed will send the matches of all its selectors
	}
	for r := range a.matchesLocked(s) {
		if a.feedsLocked(c, r) && !a.isSelectedLocked(c, r.Name) {
			c.pending[r.Key] = knownState{}
		}
	}
}

// isSelectedLocked reports whether c receives updates about name.
func (a *audience) isSelectedLocked(c *Client, name string) bool {
	_, wantsAll := c.selectors[wire.EveryLeaf]
	_, wantsName := c.selectors[wire.LeafNamed(name)]
	if wantsAll || wantsName {
		return true
	}
	instances := a.Table.Instances(name)
	for s := range c.selectors {
		if s.IsSearch() && roster.AnyMatches(instances, s) {
			return true
		}
	}
	return c.listsDown() && roster.AnyIsMember(instances)
}

// selectionLocked returns the instances about which c receives updates.
func (a *audience) selectionLocked(c *Client) (selection []*roster.Record) {
	seen := make(map[*roster.Record]bool)
	add := func(records iter.Seq[*roster.Record]) {
		for r := range records {
			if !seen[r] && a.feedsLocked(c, r) {
				seen[r] = true
				selection = append(selection, r)
			}
		}
	}
	if _, wantsAll := c.selectors[wire.EveryLeaf]; wantsAll {
		add(a.Table.All())
		return selection
	}
	for r := range a.Table.Gossipers() {
		add(slices.Values(a.Table.Instances(r.Name)))
	}
	for s := range c.selectors {
		add(a.matchesLocked(s))
	}
	return selection
}

// ofLocked yields the clients whose selectors match one of the records, which are instances of name. A client may be
// yielded more than once.
func (a *audience) ofLocked(name string, records []*roster.Record) iter.Seq[*Client] {
	selectors := []wire.Selector{wire.EveryLeaf, wire.LeafNamed(name)}
	for s, names := range a.matching {
		if roster.AnyMatches(records, s) {
			names[name] = struct{}{}
			selectors = append(selectors, s)
		}
	}
	return func(yield func(*Client) bool) {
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
// all of c's pending entries.
func (a *audience) appendAnswerLocked(b []byte, c *Client) []byte {
	if c.unanswered == 0 {
		return b
	}
	count := func(status roster.Status) uint32 { return uint32(a.Table.CountListed(status)) }
	answer := wire.Answer{Number: c.unanswered, Alive: count(roster.Alive), Left: count(roster.Left), Failed: count(roster.Failed)}
	c.unanswered = 0
	return control.AppendFrame(b, wire.FrameAnswer, answer.Append(nil))
}

// feedsLocked reports whether r belongs in c's feed, ignoring selectors.
func (a *audience) feedsLocked(c *Client, r *roster.Record) bool {
	if c.Record.Leaf {
		return !r.Observer && r.Key != c.Record.Key && c.accepts(r)
	}
	return a.leaves[r.Key] != nil || c.listsDown() && (!r.Alive() || r.Leaf && !r.Observer) && c.accepts(r)
}
