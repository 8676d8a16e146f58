// Package demand lets a leaf or an observer track only the leaves that it uses (cluster.Config.LeavesOnDemand).
//
// A read that depends on leaves registers a selector, such as a name or a service. A [Demand] sends its selectors to the
// homes, which reply with the matching leaves and later with their changes. The read is reliable once the homes have
// answered (answers.go). A selector expires when nothing reads it, and a leaf that no selector matches is then removed
// from the roster, because no home would keep its record current (expiry.go).
package demand

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/presence"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Demand holds the selectors of one node.
type Demand struct {
	part.Env
	isEnabled bool
	conns     *homeconn.Set
	presence  *presence.Tracker
	open      *conns.Open
	wake      chan struct{}
	lostAt    time.Time // when the node started, changed its role or last lost a home; the roster's lock guards it

	mu         sync.Mutex // taken after the roster's lock, so that a reader can register a selector
	wants      map[wire.Selector]*want
	unanswered map[*want]struct{}
	number     uint64                    // sequence number of the latest wire.Want
	answers    map[*homeconn.Home]uint64 // connections that receive the selectors, with the latest number that each has answered
	counts     wiring.NodeCounts         // from the latest answer
}

// New returns a Demand, which the caller must Run. A leaf stays selected while open holds a connection to it. Unless
// isEnabled is set, the node tracks all leaves, and every selector counts as answered.
func New(env part.Env, homes *homeconn.Set, tracker *presence.Tracker, open *conns.Open, isEnabled bool) *Demand {
	d := &Demand{
		Env: env, isEnabled: isEnabled, conns: homes, presence: tracker, open: open,
		wake:       make(chan struct{}, 1),
		lostAt:     time.Now(),
		wants:      make(map[wire.Selector]*want),
		unanswered: make(map[*want]struct{}),
		answers:    make(map[*homeconn.Home]uint64),
	}
	// Always track this node's own name: a leaf must detect a name conflict, and an observer may share the identity
	// of a running leaf.
	d.wants[wire.LeafNamed(env.Name)] = &want{holds: 1}
	env.Roster.RoleChanges.Subscribe(func(*roster.Record) { d.lostAt = time.Now() })
	homes.Connected.Subscribe(d.homeConnectedLocked)
	homes.Listed.Subscribe(d.noteListedLocked)
	homes.Dropped.Subscribe(d.homeDroppedLocked)
	homes.Frames.Add(d.handleFrame)
	tracker.Reported.Subscribe(func(r *roster.Record) { d.pruneNamesLocked(r.Name) }) // the leaf may no longer match a selector
	return d
}

// want is the state of one selector.
type want struct {
	number      uint64    // sequence number of the wire.Want that added the selector
	firstAnswer time.Time // time of the first answer from any home
	used        time.Time
	holds       int       // number of unreleased calls of Hold, which prevent expiry
	probed      time.Time // when readers were woken because the selector is about to expire; reset by a read
}

// IsActiveLocked reports whether this node tracks only some leaves.
func (d *Demand) IsActiveLocked() bool {
	return d.isEnabled && d.Roster.FollowsHomesLocked()
}

// NeedNameLocked is like NeedLocked for a node name. It always returns true for a live node in the table, because the
// homes keep its record current.
func (d *Demand) NeedNameLocked(name string) (known bool) {
	if !d.IsActiveLocked() {
		return true
	}
	r := d.Roster.FindOrRevokedLocked(name)
	if r != nil && (!r.Leaf || r.Key == d.Key) || codec.ValidName(name) != nil {
		return true
	}
	return d.NeedLocked(wire.LeafNamed(name)) || r.Alive() || r != nil && len(d.conns.Homes) == 0
}

// NeedLocked records that a read depends on s, requests s from the homes if necessary, and reports whether the table
// has all leaves that match it. A read lock suffices.
func (d *Demand) NeedLocked(s wire.Selector) (known bool) {
	if !d.IsActiveLocked() {
		return true
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	all := d.wants[wire.EveryLeaf]
	if s != wire.EveryLeaf && d.wants[s] == nil && all != nil && all.probed.IsZero() && d.isKnownLocked(all) {
		// wire.EveryLeaf already includes s. Adding s would make a broadcast create one selector per leaf.
		return true
	}
	return d.isKnownLocked(d.useLocked(s)) || all != nil && d.isKnownLocked(all)
}

// useLocked returns the want for s, or for wire.EveryLeaf if there are too many selectors. It creates the want if
// necessary, and marks it as used. d.mu is held too.
func (d *Demand) useLocked(s wire.Selector) *want {
	if d.wants[s] == nil && !d.hasCapacityLocked(s) {
		s = wire.EveryLeaf
	}
	w := d.wants[s]
	if w == nil {
		w = d.askLocked(s)
		d.wants[s] = w
	}
	w.used = time.Now()
	w.probed = time.Time{}
	return w
}

// hasCapacityLocked reports whether the homes would accept a further selector. A node that needs more than half of their
// limits tracks all leaves instead. d.mu is held.
func (d *Demand) hasCapacityLocked(s wire.Selector) bool {
	if s.IsSearch() && wire.CountSearches(maps.Keys(d.wants)) >= wire.MaxSearches/2 {
		return false
	}
	return len(d.wants) < wire.MaxSelectors/2 && len(s.Text) <= wire.MaxSelectorText
}

// askLocked sends additional selectors to the homes, and returns the want that waits for their answers. d.mu is held
// too.
func (d *Demand) askLocked(add ...wire.Selector) *want {
	w := &want{number: d.sendLocked(wire.Want{Add: add})}
	if !d.isAnsweredLocked(w) {
		d.unanswered[w] = struct{}{}
		d.conns.CheckLocked()
	}
	await.Signal(d.wake)
	return w
}

// sendLocked assigns a sequence number to a selector change, and sends the change to the homes. d.mu is held too.
func (d *Demand) sendLocked(change wire.Want) (number uint64) {
	d.number++
	change.Number = d.number
	for hc := range d.answers {
		hc.SendOrClose(wire.FrameWant, change.Append(nil))
	}
	d.markBehindLocked()
	return d.number
}

// Hold keeps the selector s from expiring until release is called, which must happen exactly once. It registers s if
// necessary, but does not wait for the homes to answer.
func (d *Demand) Hold(s wire.Selector) (release func()) {
	d.Roster.RLock()
	defer d.Roster.RUnlock()
	return d.HoldLocked(s)
}

// HoldLocked is like Hold. A member registers the selector too, because it may become a leaf.
func (d *Demand) HoldLocked(s wire.Selector) (release func()) {
	if !d.isEnabled {
		return func() {}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	w := d.useLocked(s)
	w.holds++
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		w.holds--
		w.used = time.Now()
		await.Signal(d.wake)
	}
}

// homeConnectedLocked sends all selectors to a new home.
func (d *Demand) homeConnectedLocked(hc *homeconn.Home) {
	if !d.IsActiveLocked() {
		return
	}
	d.mu.Lock()
	d.answers[hc] = 0
	d.number++
	all := wire.Want{Number: d.number, Add: slices.Collect(maps.Keys(d.wants))}
	hc.Send(wire.FrameWant, all.Append(nil))
	d.markBehindLocked()
	d.mu.Unlock()
	d.pruneLocked() // drop unselected leaves, which this node tracked if it was a member until now
}

func (d *Demand) homeDroppedLocked(hc *homeconn.Home) {
	d.mu.Lock()
	_, wasSelective := d.answers[hc]
	delete(d.answers, hc)
	d.mu.Unlock()
	d.lostAt = time.Now()
	if !wasSelective {
		// The home sent all leaves, because this node was a member when it connected. Drop the unselected ones, which
		// would otherwise be marked as failed.
		d.pruneLocked()
	}
	await.Signal(d.wake)
}
