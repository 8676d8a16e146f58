package home

import (
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

const (
	// These constants limit the connections per node name. Several are needed because observers share names, and a
	// restart leaves a dead connection behind. A leaf that is refused tries another member.
	maxConnsOfName       = 4
	maxConnsOfObserver   = 64
	maxWatchesOfObserver = 512

	// homeLinger is how long a node keeps advertising itself as a home after its last leaf has disconnected.
	homeLinger = 10 * time.Minute
)

// clientName identifies the connections that share a quota.
type clientName struct {
	name           string
	leaf, observer bool
}

func clientNameOf(r *roster.Record) clientName { return clientName{r.Name, r.Leaf, r.Observer} }

// HadLeavesLocked reports whether a leaf was connected at any time during the last d.
func (s *Server) HadLeavesLocked(d time.Duration) bool {
	return len(s.leaves) > 0 || time.Since(s.lastLeft) < d
}

// admitClient registers c, replacing any earlier connection from the same instance, or returns a refusal. shortage is
// non-nil if the process is short of file descriptors.
func (s *Server) admitClient(c *Client, shortage error) *wire.Refusal {
	forNow := func(text string) *wire.Refusal { return &wire.Refusal{Cause: wire.RefusedTemporarily, Text: text} }
	if err := s.Conns.CheckOwnRole(); err != nil {
		return &wire.Refusal{Cause: wire.RefusedPermanently, Text: err.Error()}
	}
	r := c.Record
	if r.Leaf {
		// Limit the rate, because each leaf connection causes an update to all members.
		if !s.Limiter.Allow("hello "+r.Name, roster.InstanceRate) {
			return forNow("too many connection attempts from this name")
		}
		if err := s.becomeHome(); err != nil {
			return forNow(err.Error())
		}
	}
	s.Roster.Lock()
	defer s.Roster.Unlock()
	all := s.clientsLikeLocked(r)
	earlier := all[r.Key]
	switch {
	case s.Stopping() || s.Roster.IsLeaf():
		// This node has started to shut down, or has become a leaf, since CheckOwnRole.
		return forNow("the node is leaving")
	case s.Table.HasLeft(r.Key):
		return forNow(roster.ErrDeparted.Error())
	case r.Leaf && s.Table.Get(r.Key) == nil && s.Roster.IsStaleLocked(r):
		// The instance has been replaced by a newer one, or its clock went backward; see refuseHello.
		return staleRefusal
	case earlier != nil:
		// The client reconnected before this node noticed the loss. It keeps its slot regardless of the limits.
		earlier.Close()
		delete(s.spares, r.Key)
	case s.byName[clientNameOf(r)] >= connsAllowed(r):
		return forNow(roster.ErrInstances.Error())
	case !r.Leaf && len(all) >= s.MaxMembers:
		return forNow(fmt.Sprintf("the node has reached its limit of %d watching members", s.MaxMembers))
	case r.Leaf && !s.Table.HasCapacityFor(r):
		return forNow(fmt.Sprintf("the cluster has reached its limit of %d leaves", roster.MaxLeaves))
	case r.Leaf:
		if err := s.findSlotLocked(r, shortage); err != nil {
			return forNow(err.Error())
		}
	}
	if earlier == nil {
		s.byName[clientNameOf(r)]++
	}
	all[r.Key] = c
	if r.Leaf {
		s.Conns.Leaves[r.Key] = &c.Guest
	}
	c.Vouched = earlier != nil && earlier.Vouched
	s.Admitted.Publish(c)
	return nil
}

func (s *Server) clientsLikeLocked(r *roster.Record) map[string]*Client {
	if r.Leaf {
		return s.leaves
	}
	return s.watchers
}

func connsAllowed(r *roster.Record) int {
	switch {
	case r.Observer && r.Leaf:
		return maxConnsOfObserver
	case r.Observer:
		return maxWatchesOfObserver
	}
	return maxConnsOfName
}

// staleRefusal rejects a leaf that seems to be an earlier instance of its name.
var staleRefusal = &wire.Refusal{Cause: wire.RefusedTemporarily, Text: roster.ErrStale.Error()}

// refuseHello sends a refusal to a client. A stale leaf also gets the current record for its name, so that it can
// raise its epoch if its clock went backward.
func (s *Server) refuseHello(conn *control.Conn, r *roster.Record, refusal *wire.Refusal) error {
	s.Refused.Add(1)
	if current := s.Roster.Current(r.Name); refusal == staleRefusal && current != nil {
		_ = conn.Write(wire.FrameRecord, current.Raw) // on error, writing the refusal fails too
	}
	if refusal.Cause == wire.RefusedTemporarily && !s.Stopping() {
		s.Quiet.Warn("rejected a leaf or a watching member", "peer", r.Name, "reason", refusal.Text)
	}
	return s.Conns.Refuse(conn, *refusal)
}

// becomeHome marks this node as a home in its record, so that the members start watching it.
func (s *Server) becomeHome() error {
	s.Roster.Lock()
	s.lastLeft = time.Now() // prevents a concurrent Retire
	was := s.Roster.SelfLocked().Home
	s.Roster.Unlock()
	if was {
		return nil
	}
	err := s.Publisher.Update("become a home", func() error { return s.Publisher.FitLocked(func(md *wirefmt.Metadata) { md.Home = !md.Leaf }) })
	if err == nil {
		s.Publisher.AnnounceRecord()
	}
	return err
}

// Retire clears the home flag once this node has had no leaves for homeLinger, so that the members stop
// watching it.
func (s *Server) Retire() {
	_ = s.Publisher.Update("cease to be a home", func() error { // on error, the node remains a home
		if !s.Roster.SelfLocked().Home || len(s.leaves) > 0 || time.Since(s.lastLeft) < homeLinger {
			return nil
		}
		if s.Table.Leaves == 0 && s.Table.HasDepartedLeaves() {
			return nil // stay a home, because observers learn about departed leaves only from homes
		}
		return s.Publisher.FitLocked(func(md *wirefmt.Metadata) { md.Home = false })
	})
}

// dropClient removes c after its connection has closed, unless a newer connection has replaced it.
func (s *Server) dropClient(c *Client) {
	s.Roster.Lock()
	defer s.Roster.Unlock()
	s.removeClientLocked(c)
	s.Dropped.Publish(c)
}

func (s *Server) removeClientLocked(c *Client) {
	key, name := c.Record.Key, clientNameOf(c.Record)
	all := s.clientsLikeLocked(c.Record)
	if all[key] != c {
		return
	}
	delete(all, key)
	s.byName[name]--
	if s.byName[name] == 0 {
		delete(s.byName, name)
	}
	if c.Record.Leaf {
		delete(s.Conns.Leaves, key)
		delete(s.spares, key)
		s.lastLeft = time.Now()
		s.notifyWatchersLocked(key)
		s.Presence.FailUnlessReportedLocked(key)
	}
}

// DisconnectAllLocked closes the connections of all leaves and watchers.
func (s *Server) DisconnectAllLocked() {
	for _, all := range []map[string]*Client{s.leaves, s.watchers} {
		for _, c := range all {
			c.Close()
		}
	}
}
