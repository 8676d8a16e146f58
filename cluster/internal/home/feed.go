package home

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// A home sends each client a feed of membership changes, filtered by the client's selectors (audience.go). A leaf
// gets the member list, and a watching member gets the home's leaves. A watching observer also gets the nodes that are
// down, which gossip omits. For leaves of other homes, the observer gets referrals that name those homes, so it can
// tell whether an unreachable home has leaves.
//
// Entries are not queued. The home records which instances have changed, and writes their current state when the
// connection can accept more data. A slow client therefore costs bounded memory, and is not told about failures that
// are already over.

const (
	// feedBatch is the number of bytes of entries per write. Connect requests and heartbeat replies are sent between
	// batches.
	feedBatch = 8 << 10

	// If many leaves lose connectivity together, the first to return would be told that all others had failed, and then
	// that they had returned. If more than massFailureSize leaves have failed, the home therefore withholds those
	// failures from a returning leaf for holdHeartbeats heartbeat intervals.
	massFailureSize = 16
	holdHeartbeats  = 8
)

// knownState is what a client knows about an instance. The zero value means that it knows nothing.
type knownState struct {
	stamp     uint64
	alive     bool
	forgotten bool
	homes     string
}

func knownStateOf(r *roster.Record) knownState {
	if r == nil {
		return knownState{}
	}
	return knownState{r.Stamp, r.Alive(), r.Forgotten, strings.Join(r.HomeList.Homes, " ")}
}

// twinOf maps an instance's member bucket to its leaf bucket, and vice versa. If a client missed both an instance's
// switch between member and leaf and its goodbye, only the former bucket differs, because the digests omit nodes that
// left.
func twinOf(bucket int) int { return (bucket + wire.Buckets/2) % wire.Buckets }

// accepts reports whether r may be sent to c. A forgotten record is sent only if c.listsDown. A presumed failure is
// normally not sent, because it could not be withdrawn later. The exception is a leaf's presumed failure for a client
// that uses selectors, which would otherwise report a leaf that is about to reconnect as unknown.
func (c *Client) accepts(r *roster.Record) bool {
	if r.Forgotten {
		return c.listsDown() && !r.IsRevoked() // each node applies a revocation itself
	}
	return !r.Presumed || r.Leaf && c.isSelective
}

// listsDown reports whether c relies on this home to learn which nodes are down, and since when. A member keeps its own
// list.
func (c *Client) listsDown() bool { return c.Record.Leaf || c.Record.Observer }

// startFeed compares the client's digests with this node's, and marks the entries that the client lacks as pending.
func (s *Server) startFeed(c *Client, follow *wire.Follow) {
	s.Roster.Lock()
	defer s.Roster.Unlock()
	if c.pending != nil {
		return
	}
	defer c.Wake()
	c.pending = make(map[string]knownState)
	s.audience.admitLocked(c)
	selection := s.audience.selectionLocked(c)
	if !c.Record.Leaf {
		// A watcher keeps no list between connections, so it gets the whole selection.
		for _, r := range selection {
			c.pending[r.Key] = knownState{}
		}
		c.listed = wire.Listed(0)
		return
	}
	sums := homeconn.BucketSums(selection, c.Record.Key)
	failed := make(map[uint64]bool)
	for _, instance := range follow.Failed {
		failed[instance] = true
	}
	var equal uint64
	for i, sum := range sums {
		if sum.Records == follow.Sums[i].Records {
			equal |= 1 << i
		}
	}
	c.listed = wire.Listed(equal)
	absent := make(map[string]knownState)
	isNew := follow.Sums == [wire.Buckets]wire.Sum{}
	for _, r := range selection {
		bucket := homeconn.BucketOf(r)
		believed := knownStateOf(r)
		believed.alive = !failed[r.Instance]
		if sums[bucket].Homes != follow.Sums[bucket].Homes && r.Leaf {
			// The digest does not show which leaf in the bucket changed its homes, so treat all of them as changed.
			believed.homes = "?"
		}
		switch {
		case r.Forgotten && (isNew || r.Status == roster.Failed && equal&(1<<bucket) != 0):
			// The client does not list this forgotten node either.
		case r.Forgotten, r.Status == roster.Left && isNew:
			// Send the record, because the digests do not show whether the client has this goodbye.
			c.pending[r.Key] = knownState{}
		case equal&(1<<bucket) == 0, r.Status == roster.Left && equal&(1<<twinOf(bucket)) == 0:
			// The client's records differ somewhere in this bucket, so it gets all of them in full.
			c.pending[r.Key] = knownState{}
		case r.Status == roster.Left, believed == knownStateOf(r):
			// The client has the record, and knows its status and homes.
		case r.Leaf && believed.alive && !r.Alive():
			// Another leaf failed while the client was offline, possibly in the same outage; see massFailureSize.
			absent[r.Key] = believed
		default:
			// The client has the record, and lacks only the status or the homes.
			c.pending[r.Key] = believed
		}
	}
	c.held = absent
	if len(absent) <= massFailureSize {
		c.releaseLocked()
		return
	}
	s.Go(func() {
		await.Sleep(s.Ctx, holdHeartbeats*s.Clock.Heartbeat)
		s.Roster.Lock()
		defer s.Roster.Unlock()
		c.releaseLocked()
	})
}

func (c *Client) releaseLocked() {
	maps.Copy(c.pending, c.held)
	c.held = nil
	c.Wake()
}

// notifyClientsLocked marks a changed record as pending for each client that should receive it. previous is the same
// instance's earlier record, and replaced is the record that was current for the name. Either may be nil.
func (s *Server) notifyClientsLocked(previous, replaced, r *roster.Record) {
	if len(s.leaves)+len(s.watchers) == 0 || r.Observer {
		return
	}
	before := knownStateOf(previous)
	if before == knownStateOf(r) && (previous == nil || previous.Presumed == r.Presumed) {
		// Only something local has changed, such as the fetched services.
		return
	}
	// A client that connected while the instance was forgotten or presumed failed may lack the record, so resend it.
	if previous != nil && (previous.Forgotten || previous.Presumed) {
		before.stamp = 0
	}

	// A client must also learn that a name no longer matches its selectors, so match the earlier records too.
	records := append(s.Table.Instances(r.Name), previous, replaced, r)
	records = slices.DeleteFunc(records, func(r *roster.Record) bool { return r == nil })
	for c := range s.audience.ofLocked(r.Name, records) {
		if c.Record.Leaf {
			c.noteChangeLocked(before, r)
		} else if s.audience.feedsLocked(c, r) && (!r.Alive() || s.leaves[r.Key] == nil || !s.audience.isSelectedLocked(c, r.Name)) {
			c.noteChangeLocked(knownState{}, r) // notifyWatchersLocked handles this home's own live, selected leaves
		}
	}
	if roster.AnyIsMember(records) {
		for _, c := range s.leaves {
			c.noteChangeLocked(before, r)
		}
	}
}

// noteChangeLocked marks r as pending for c. before is what c last knew about the instance.
func (c *Client) noteChangeLocked(before knownState, r *roster.Record) {
	believed, isHeld := c.held[r.Key]
	_, noted := c.pending[r.Key]
	switch {
	case !c.accepts(r):
		return
	case isHeld && before.stamp != r.Stamp:
		// A new record is not just a transient failure, so stop withholding it.
		c.pending[r.Key] = believed
		delete(c.held, r.Key)
	case isHeld, noted, c.pending == nil, c.Record.Key == r.Key:
		// The change is already recorded, the client has not requested the list yet, or the record is the client's
		// own.
		return
	default:
		c.pending[r.Key] = before
	}
	c.Wake()
}

// notifyWatchersLocked marks a changed leaf as pending for the watchers that select it.
func (s *Server) notifyWatchersLocked(key string) {
	for _, c := range s.watchers {
		// A watcher that has not requested the list yet will get the change as part of it.
		if c.pending != nil && s.audience.isSelectedLocked(c, roster.NameOf(key)) {
			c.pending[key] = knownState{}
			c.Wake()
		}
	}
}

func (s *Server) appendEntries(b []byte, c *Client) []byte {
	s.Roster.Lock()
	defer s.Roster.Unlock()
	if c.pending == nil {
		return b
	}
	for key, believed := range c.pending {
		if len(b) >= feedBatch {
			return b
		}
		delete(c.pending, key)
		entry, isChanged := s.entryForWatcherLocked(key), true
		if c.Record.Leaf {
			entry, isChanged = s.entryForLeafLocked(key, believed)
		}
		if r := s.Table.Get(key); r != nil && !r.Alive() && c.listsDown() && c.accepts(r) {
			s.describeDown(&entry, r, c)
		} else if r.Alive() && !r.Observer && !entry.Alive && c.listsDown() && s.audience.isSelectedLocked(c, r.Name) {
			entry.Homes = r.HomeList.Homes // refer the observer to the leaf's homes
		}
		// Send nothing if the change was reverted while it was pending.
		if isChanged {
			b = control.AppendFrame(b, wire.FrameEntry, entry.Append(nil))
		}
	}
	if c.listed != nil {
		b = control.AppendFrame(b, wire.FrameListed, c.listed)
		c.listed = nil
	}
	if len(b) > 0 {
		c.pending = make(map[string]knownState) // release the memory, because a map never shrinks
	}
	return s.audience.appendAnswerLocked(b, c)
}

// describeDown fills in the entry for a node that has left or failed.
func (s *Server) describeDown(entry *wire.Entry, r *roster.Record, c *Client) {
	entry.Down, entry.Age = wire.DownListed, time.Since(r.Since)
	switch {
	case r.Forgotten:
		entry.Down, entry.Record, entry.Certificate = wire.DownForgotten, nil, nil
	case !c.Record.Leaf && r.CertificateErr == nil:
		entry.Record, entry.Certificate, entry.Homes = r.Raw, s.Verifier.CertificateOf(r), r.HomeList.Homes
	}
}

// entryForLeafLocked returns the entry that updates a leaf's view of an instance, and whether anything has changed.
func (s *Server) entryForLeafLocked(key string, believed knownState) (_ wire.Entry, isChanged bool) {
	r := s.Table.Get(key)
	if r == nil { // a newer instance has replaced it
		return wire.Entry{Key: key}, believed.alive
	}
	entry := wire.Entry{Key: key, Alive: r.Alive(), Homes: r.HomeList.Homes}
	if r.Stamp != believed.stamp {
		entry.Record = r.Raw
		entry.Certificate = s.Verifier.CertificateOf(r)
	}
	return entry, believed != knownStateOf(r)
}

// entryForWatcherLocked returns the status that this home reports to a member about one of its current or former
// leaves.
func (s *Server) entryForWatcherLocked(key string) wire.Entry {
	r := s.Table.Get(key)
	leaf := s.leaves[key]
	entry := wire.Entry{Key: key, Alive: r.Alive() && leaf != nil && leaf.Vouched && slices.Contains(r.HomeList.Homes, s.Name)}
	if entry.Alive || r != nil && r.Status == roster.Left {
		// A watcher accepts a live leaf or a goodbye only with the leaf's signature.
		entry.Record = r.Raw
		entry.Certificate = s.Verifier.CertificateOf(r)
	}
	if entry.Alive {
		entry.HomeList = r.HomeList.Append(nil)
	}
	return entry
}
