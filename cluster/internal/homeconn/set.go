// Package homeconn keeps the control connections between leaves and homes, for the parts that use them.
//
// A leaf is a node that cannot accept connections. It takes no part in memberlist, where many offline leaves would waste
// probes and gossip. Instead, it stays connected to two members, its homes, which tell it about the cluster and the
// cluster about it. Every other member connects to each home, to watch that home's leaves.
//
// A [Set] neither dials nor accepts. Package leaf adds a leaf's connections, package presence those of a watcher, and
// package home the accepted ones. A feature that has its own frames subscribes to the Set's events, and adds a handler
// to its [Frames].
package homeconn

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// Set holds the open control connections of one node. The roster's lock guards Homes and Leaves.
type Set struct {
	part.Env
	Homes  []*Home           // on a leaf, its homes; on any other node, the homes that it watches
	Leaves map[string]*Guest // this home's leaves, by instance key; only package home writes it

	// These events are published with the roster's lock held.
	Connected roster.Feed[*Home] // before the node asks the home for the member list
	Listed    roster.Feed[*Home]
	Dropped   roster.Feed[*Home]

	Frames  Frames[*Home]
	Changed await.Notifier // notified when a home has sent its list, or is lost

	acceptsLeaves bool
	latestTrip    atomic.Int64
}

// NewSet returns a Set that drops all homes when the node becomes a leaf or a member.
func NewSet(env part.Env, acceptsLeaves bool) *Set {
	s := &Set{Env: env, Leaves: make(map[string]*Guest), acceptsLeaves: acceptsLeaves}
	env.Roster.RoleChanges.Subscribe(func(*roster.Record) {
		for _, hc := range slices.Clone(s.Homes) {
			s.DropLocked(hc)
		}
		s.Changed.Notify()
	})
	s.Frames.Add(s.handleMsg)
	return s
}

func (s *Set) handleMsg(_ *Home, kind byte, body []byte) error {
	if kind != wire.FrameMsg {
		return nil
	}
	if key, msg := wire.CutAddressed(body); key == s.Key {
		s.Deliver(msg)
	}
	return nil
}

// AddLocked adds a connection that this node has dialed. The caller runs it, and then calls DropLocked.
func (s *Set) AddLocked(hc *Home) {
	hc.Alive = make(map[string]bool)
	if s.Roster.IsLeaf() {
		s.latestTrip.Store(int64(hc.RoundTrip()))
	}
	s.Homes = append(s.Homes, hc)
	s.Connected.Publish(hc)
}

// MarkListedLocked records that a home has sent its full member list.
func (s *Set) MarkListedLocked(hc *Home) {
	hc.Listed = true
	s.Listed.Publish(hc)
	s.Changed.Notify()
}

// DropLocked closes a connection and removes it, unless it has been removed already.
func (s *Set) DropLocked(hc *Home) {
	hc.Close()
	if i := slices.Index(s.Homes, hc); i >= 0 {
		s.Homes = slices.Delete(s.Homes, i, i+1)
		s.Dropped.Publish(hc)
		s.Changed.Notify()
	}
}

// HangUpLocked closes the connections to the named home, or to all if name is empty. Their owners then redial.
func (s *Set) HangUpLocked(name string) {
	for _, hc := range s.Homes {
		if name == "" || hc.Name == name {
			hc.Close()
		}
	}
}

// CheckLocked makes a leaf that saves power check immediately whether its homes are responsive.
func (s *Set) CheckLocked() {
	for _, hc := range s.OwnLocked() {
		hc.Check()
	}
}

// OwnLocked returns the homes of this leaf, and nil on any other node. The caller must not modify the result.
func (s *Set) OwnLocked() []*Home {
	if !s.Roster.IsLeaf() {
		return nil
	}
	return s.Homes
}

// IsHomeLocked reports whether the named member is a responsive home of this leaf.
func (s *Set) IsHomeLocked(name string) bool {
	return slices.ContainsFunc(s.OwnLocked(), func(hc *Home) bool { return hc.Name == name && !hc.IsLate() })
}

func (s *Set) IsHome(name string) bool {
	s.Roster.RLock()
	defer s.Roster.RUnlock()
	return s.IsHomeLocked(name)
}

// IsOnlineLocked reports whether this node is a leaf with a responsive home.
func (s *Set) IsOnlineLocked() bool {
	return slices.ContainsFunc(s.OwnLocked(), func(hc *Home) bool { return !hc.IsLate() })
}

// IsHomelessLocked reports whether this node is a leaf without any home, responsive or not.
func (s *Set) IsHomelessLocked() bool { return s.Roster.IsLeaf() && len(s.Homes) == 0 }

// HasListLocked reports whether a connected home has sent its full member list.
func (s *Set) HasListLocked() bool {
	return slices.ContainsFunc(s.Homes, func(hc *Home) bool { return hc.Listed })
}

// VouchesForLocked reports whether a leaf is connected to this node, and has listed it as a home.
func (s *Set) VouchesForLocked(key string) bool {
	leaf := s.Leaves[key]
	return leaf != nil && leaf.Vouched
}

// SavesPower reports whether r is one of this home's leaves, and sends heartbeats at PowerSaveInterval.
func (s *Set) SavesPower(r *roster.Record) bool {
	if !r.Leaf {
		return false
	}
	s.Roster.RLock()
	defer s.Roster.RUnlock()
	leaf := s.Leaves[r.Key]
	return leaf != nil && leaf.Heartbeat >= PowerSaveInterval
}

// RoutesLocked returns the connections that can carry a user message to an instance, in order of preference.
func (s *Set) RoutesLocked(key string) []*control.Conn {
	var prompt, late []*control.Conn
	if leaf := s.Leaves[key]; leaf != nil {
		prompt = append(prompt, leaf.Conn)
	}
	for _, hc := range s.ViaLocked(key) {
		if hc.IsLate() {
			late = append(late, hc.Conn)
		} else {
			prompt = append(prompt, hc.Conn)
		}
	}
	return append(prompt, late...)
}

// ViaLocked returns the homes through which this node can reach an instance. A home passes a leaf's traffic to any node,
// but a member's only to its own leaves.
func (s *Set) ViaLocked(key string) []*Home {
	return slices.DeleteFunc(slices.Clone(s.Homes), func(hc *Home) bool { return !s.Roster.IsLeaf() && !hc.Alive[key] })
}

// RoundTrip returns the round-trip time of the connection that this node most recently opened as a leaf.
func (s *Set) RoundTrip() time.Duration { return time.Duration(s.latestTrip.Load()) }

// RedialWindow returns the period over which leaves should spread their dials when all of them need to connect. It
// is zero on a member, in a small fleet, and without a home.
func (s *Set) RedialWindow() (window time.Duration) {
	s.Roster.RLock()
	defer s.Roster.RUnlock()
	for _, hc := range s.Homes {
		window = max(window, hc.RedialWindow)
	}
	return window
}

// Now estimates the current time on a member's clock. A leaf that is not connected to that member uses the clock of one
// of its homes, which it trusts more than its own.
func (s *Set) Now(member string) time.Time {
	s.Roster.RLock()
	defer s.Roster.RUnlock()
	for _, hc := range s.Homes {
		if hc.Name == member {
			return hc.Now()
		}
	}
	if own := s.OwnLocked(); len(own) > 0 {
		return own[0].Now()
	}
	return time.Now()
}

// AgeOf returns the absolute difference between t and the current time. A leaf also tries the clocks of its homes, and
// returns the smallest difference.
func (s *Set) AgeOf(t time.Time) time.Duration {
	age := time.Since(t).Abs()
	s.Roster.RLock()
	defer s.Roster.RUnlock()
	for _, hc := range s.OwnLocked() {
		age = min(age, hc.Now().Sub(t).Abs())
	}
	return age
}
