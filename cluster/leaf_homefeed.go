package cluster

import (
	"hash/crc32"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// A home feeds its leaves the member list, and the members that watch it its leaves, as far as each client has selected
// them (leaf_audience.go). An observer that watches it also gets the nodes that are down, which gossip omits, and
// referrals to the homes of the other leaves, from which it can tell whether an unreachable home hides any.
//
// No entry is queued. The home notes which instances have changed, and writes their present
// state when the connection has room. So a slow client costs bounded memory, and a failure that is over by then costs
// nothing.

const (
	// feedBatch is how many bytes of entries are written at once. Connect requests and echoes go between two batches.
	feedBatch = 8 << 10

	// When many leaves were cut off together, the first to return would be told of all others' failure, and then of
	// their return. So news of more than crowd failed leaves waits for holdHeartbeats after a leaf's return.
	massFailureSize = 16
	holdHeartbeats  = 8
)

// client is a leaf or a watcher at a home. Node.mu guards its fields, but for the first block.
type client struct {
	conn              *control.Conn
	record            *roster.Record // of its hello
	heartbeatInterval time.Duration  // of its hello
	level             byte           // of its hello
	merged            bool           // its consumer's state was merged

	broadcasts broadcastQueue // has its own lock

	latest  *roster.Record // of a leaf, if it has sent another
	vouched bool           // it is a leaf, and has named this node as a home

	pending map[string]knownState // the changed instances; nil before its FrameFollow
	held    map[string]knownState // see crowd
	listed  []byte                // the FrameListed that is due when nothing is pending

	selectors   map[wire.Selector]struct{} // see audience; nil before its first FrameWant or its FrameFollow
	isSelective bool                       // it has sent a Want
	unanswered  uint64                     // the number of its latest Want, or 0 once that is answered
}

// knownState is what a leaf believes about an instance. The zero value means nothing.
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

// bucketOf keeps members and leaves apart. A bucket that differs is sent whole, and every returning leaf has missed the
// same changes of members.
func bucketOf(r *roster.Record) int {
	bucket := int(r.Instance % (wire.Buckets / 2))
	if r.Leaf {
		return wire.Buckets/2 + bucket
	}
	return bucket
}

// twinOf returns the bucket that an instance was in before it became a leaf or a member. A goodbye is in no sum, so only
// that one differs if a client has missed both the change and the goodbye.
func twinOf(bucket int) int { return (bucket + wire.Buckets/2) % wire.Buckets }

// isFed reports whether a record is part of the member list that a home and the leaf key compare.
func isFed(r *roster.Record, key string) bool {
	return !r.Observer && !r.Forgotten && r.Key != key
}

// accepts reports false for a failure that this home only presumes after its restart, because that could not be
// withdrawn from a leaf. A leaf that tracks others on demand gets it anyway: it has no older record to fall back on,
// and would report a leaf that is about to reconnect as unknown.
// It also reports false for a forgotten record if c cannot be told to forget it.
func (c *client) accepts(r *roster.Record) bool {
	if r.Forgotten {
		return c.listsDown() && !isRevoked(r) // each node applies a revocation itself
	}
	return !r.Presumed || r.Leaf && c.isSelective
}

// listsDown reports whether c takes the nodes that are down, and their ages, from this home. A member keeps its own list.
func (c *client) listsDown() bool {
	return c.level >= wire.LevelDown && (c.record.Leaf || c.record.Observer)
}

// feedsLocked reports whether this home would tell c about r. Node.mu is held.
func (hs *homeServer) feedsLocked(c *client, r *roster.Record) bool {
	if c.record.Leaf {
		return !r.Observer && r.Key != c.record.Key && c.accepts(r)
	}
	return hs.leaves[r.Key] != nil || c.listsDown() && (!r.Alive() || r.Leaf && !r.Observer) && c.accepts(r)
}

// bucketSums returns the digests of that list. Goodbyes do not count, since nodes forget them at different times.
func bucketSums(records []*roster.Record, key string) (sums [wire.Buckets]wire.Sum) {
	for _, r := range records {
		if isFed(r, key) && r.Status != roster.Left {
			sum := &sums[bucketOf(r)]
			sum.Records ^= r.Digest()
			sum.Homes += crc32.ChecksumIEEE([]byte(r.Key + knownStateOf(r).homes))
		}
	}
	return sums
}

// startFeed finds out what a client lacks.
func (hs *homeServer) startFeed(c *client, follow *wire.Follow) {
	n := hs.node
	n.mu.Lock()
	defer n.mu.Unlock()
	if c.pending != nil {
		// The client has asked before, and its feed runs.
		return
	}
	defer c.conn.Wake()
	c.pending = make(map[string]knownState)
	n.audience.admitLocked(c)
	selection := n.audience.selectionLocked(c)
	if !c.record.Leaf {
		// A watcher keeps no list between connections, so it gets the whole selection.
		for _, r := range selection {
			c.pending[r.Key] = knownState{}
		}
		c.listed = wire.Listed(0)
		return
	}
	sums := bucketSums(selection, c.record.Key)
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
		bucket := bucketOf(r)
		believed := knownStateOf(r)
		believed.alive = !failed[r.Instance]
		if sums[bucket].Homes != follow.Sums[bucket].Homes && r.Leaf {
			// The sum does not tell which leaf of the bucket has other homes, so all of them count as changed.
			believed.homes = "?"
		}
		switch {
		case r.Forgotten && (isNew || r.Status == roster.Failed && equal&(1<<bucket) != 0):
			// The client does not list it either.
		case r.Forgotten, r.Status == roster.Left && isNew && c.listsDown():
			// No sum shows whether the client has a goodbye.
			c.pending[r.Key] = knownState{}
		case equal&(1<<bucket) == 0, r.Status == roster.Left && equal&(1<<twinOf(bucket)) == 0:
			// The client's records differ somewhere in this bucket, so it gets all of them in full.
			c.pending[r.Key] = knownState{}
		case r.Status == roster.Left, believed == knownStateOf(r):
			// The client has the record, and knows its status and homes.
		case r.Leaf && believed.alive && !r.Alive():
			// Another leaf has failed while the client was away, perhaps in the same outage; see crowd.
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
	n.spawn(func() {
		await.Sleep(n.ctx, holdHeartbeats*n.settings.heartbeatInterval())
		n.mu.Lock()
		defer n.mu.Unlock()
		c.releaseLocked()
	})
}

// releaseLocked ends the wait of the held news. Node.mu is held.
func (c *client) releaseLocked() {
	for key, believed := range c.held {
		c.pending[key] = believed
	}
	c.held = nil
	c.conn.Wake()
}

// notifyClientsLocked follows each change of the table. previous is the instance's record before r, and replaced the record that
// the name stood for; either may be nil. Node.mu is held.
func (hs *homeServer) notifyClientsLocked(previous, replaced, r *roster.Record) {
	if len(hs.leaves)+len(hs.watchers) == 0 || r.Observer {
		return
	}
	before := knownStateOf(previous)
	if before == knownStateOf(r) && (previous == nil || previous.Presumed == r.Presumed) {
		// Only something local has changed, such as the fetched services.
		return
	}
	if previous != nil && (previous.Forgotten || previous.Presumed) { // a leaf that has come since lacks the record
		before.stamp = 0
	}

	// A client must also learn that a name no longer matches, so the earlier records count too.
	records := append(hs.node.table.Instances(r.Name), previous, replaced, r)
	records = slices.DeleteFunc(records, func(r *roster.Record) bool { return r == nil })
	for c := range hs.node.audience.ofLocked(r.Name, records) {
		if c.record.Leaf {
			c.noteChangeLocked(before, r)
		} else if hs.feedsLocked(c, r) && (!r.Alive() || hs.leaves[r.Key] == nil || !hs.node.audience.isSelectedLocked(c, r.Name)) {
			c.noteChangeLocked(knownState{}, r) // tellWatchersLocked covers this home's live leaves that still match
		}
	}
	if anyIsMember(records) {
		for _, c := range hs.leaves {
			c.noteChangeLocked(before, r)
		}
	}
}

// noteChangeLocked notes that c has to be told of r, which it last knew as before. Node.mu is held.
func (c *client) noteChangeLocked(before knownState, r *roster.Record) {
	believed, isHeld := c.held[r.Key]
	_, noted := c.pending[r.Key]
	switch {
	case !c.accepts(r):
		return
	case isHeld && before.stamp != r.Stamp:
		// A new record is more than a passing failure, and does not wait.
		c.pending[r.Key] = believed
		delete(c.held, r.Key)
	case isHeld, noted, c.pending == nil, c.record.Key == r.Key:
		// The change is noted already, the client has not asked for the list yet, or it is the client's own.
		return
	default:
		c.pending[r.Key] = before
	}
	c.conn.Wake()
}

// notifyWatchersLocked follows a change of a leaf. Node.mu is held.
func (hs *homeServer) notifyWatchersLocked(key string) {
	for _, c := range hs.watchers {
		// A watcher that has not asked for the list yet gets the change with it.
		if c.pending != nil && hs.node.audience.isSelectedLocked(c, roster.NameOf(key)) {
			c.pending[key] = knownState{}
			c.conn.Wake()
		}
	}
}

// appendEntries appends the next batch for a client.
func (hs *homeServer) appendEntries(b []byte, c *client) []byte {
	hs.node.mu.Lock()
	defer hs.node.mu.Unlock()
	if c.pending == nil {
		return b
	}
	for key, believed := range hs.pendingLocked(c) {
		if len(b) >= feedBatch {
			return b
		}
		delete(c.pending, key)
		entry, isChanged := hs.entryForWatcherLocked(key), true
		if c.record.Leaf {
			entry, isChanged = hs.entryForLeafLocked(key, believed)
		}
		if r := hs.node.table.Get(key); r != nil && !r.Alive() && c.listsDown() && c.accepts(r) {
			hs.describeDown(&entry, r, c)
		} else if r.Alive() && !r.Observer && !entry.Alive && c.listsDown() && hs.node.audience.isSelectedLocked(c, r.Name) {
			entry.Homes = r.HomeList.Homes // a referral
		}
		// A change may have been undone while it waited.
		if isChanged {
			b = control.AppendFrame(b, wire.FrameEntry, entry.Append(nil))
		}
	}
	if c.listed != nil {
		// The last entry of the whole list is written.
		b = control.AppendFrame(b, wire.FrameListed, c.listed)
		c.listed = nil
	}
	if len(b) > 0 {
		c.pending = make(map[string]knownState) // a map keeps the room of the whole list
	}
	return hs.node.audience.appendAnswerLocked(b, c)
}

// describeDown completes the entry about a node that has left or failed, for a client of wire.LevelDown.
func (hs *homeServer) describeDown(entry *wire.Entry, r *roster.Record, c *client) {
	entry.Down, entry.Age = wire.DownListed, time.Since(r.Since)
	switch {
	case r.Forgotten:
		entry.Down, entry.Record, entry.Certificate = wire.DownForgotten, nil, nil
	case !c.record.Leaf && r.CertificateErr == nil:
		entry.Record, entry.Certificate, entry.Homes = r.Raw, hs.node.identity.CertificateOf(r.Seal), r.HomeList.Homes
	}
}

// pendingLocked yields the pending entries of c, each of which the caller deletes. The whole list starts with the
// members, because a leaf of an older version lists only the first 4,096 nodes. Node.mu is held.
func (hs *homeServer) pendingLocked(c *client) iter.Seq2[string, knownState] {
	return func(yield func(string, knownState) bool) {
		if c.listed != nil {
			for r := range hs.node.table.Gossipers() {
				if believed, isPending := c.pending[r.Key]; isPending && !yield(r.Key, believed) {
					return
				}
			}
		}
		maps.All(c.pending)(yield)
	}
}

// entryForLeafLocked returns what a leaf lacks about an instance, if anything. Node.mu is held.
func (hs *homeServer) entryForLeafLocked(key string, believed knownState) (_ wire.Entry, isChanged bool) {
	r := hs.node.table.Get(key)
	if r == nil { // a newer instance has replaced it
		return wire.Entry{Key: key}, believed.alive
	}
	entry := wire.Entry{Key: key, Alive: r.Alive(), Homes: r.HomeList.Homes}
	if r.Stamp != believed.stamp {
		entry.Record = r.Raw
		entry.Certificate = hs.node.identity.CertificateOf(r.Seal)
	}
	return entry, believed != knownStateOf(r)
}

// entryForWatcherLocked returns the whole state of a present or former leaf. Node.mu is held.
func (hs *homeServer) entryForWatcherLocked(key string) wire.Entry {
	n := hs.node
	r := n.table.Get(key)
	leaf := hs.leaves[key]
	entry := wire.Entry{Key: key, Alive: r.Alive() && leaf != nil && leaf.vouched && slices.Contains(r.HomeList.Homes, n.name)}
	if entry.Alive || r != nil && r.Status == roster.Left {
		// A watcher believes a live leaf or a goodbye only with the leaf's signature.
		entry.Record = r.Raw
		entry.Certificate = n.identity.CertificateOf(r.Seal)
	}
	if entry.Alive {
		entry.HomeList = r.HomeList.Append(nil)
	}
	return entry
}
