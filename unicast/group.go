package unicast

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
)

// ReportNode stores in *to the name of the node that a Send, Request or Ping went to. For a group, that is the
// member that handled the message or may have handled it, or "" if the Outcome is NotDelivered.
func ReportNode(to *string) CallOption {
	return option(func(o *callOptions) { o.node = to })
}

// Owner routes a message for a group to the member that owns key, and waits if that member is busy.
//
// Keys are distributed over the names of the live members by rendezvous hashing, a form of consistent hashing.
// When one of N members is added or removed, about one in N keys moves. This provides affinity, not mutual
// exclusion: senders may disagree about the owner until a change has spread by gossip, and during a partition.
//
// If the owner's port refuses connections, as after a crash, an [Idempotent] call goes to the key's next owner
// without waiting for gossip.
//
// It may not be known yet whether a live node is in the group. If that node would own key, the call waits to find
// out, and fails with cluster.ErrNotFetched if ctx is done first. It fails in the same way on a node that has reached
// none of its seeds.
func Owner(key string) CallOption {
	return option(func(o *callOptions) { o.owner, o.owned = key, true })
}

// OwnerOf returns the member of group that currently owns key. It is shorthand for m.Group(group).Owner(key).
// Use it with Push and Stream, which do not accept the [Owner] option.
func (m *Messenger) OwnerOf(group, key string) (string, error) { return m.Group(group).Owner(key) }

// Group returns a snapshot of the current members of a group, specified as "cache", "@cache" or "@role=web".
// It does not block; see [Group.Err]. Until the cluster changes, later calls return the same value without
// allocating.
func (m *Messenger) Group(group string) Group { return m.groups.snapshot(group) }

// Watch yields the current [Group], and then a new one whenever a member is added, is removed or restarts. A
// slow reader may skip snapshots but always receives the latest. An empty group is yielded like any other.
//
// Watch waits for missing membership data before each snapshot, as cluster.Node.FetchServices does. If a node does
// not answer in time, Watch yields another snapshot when that node responds or goes away.
//
// The iterator finishes when ctx is done or the node stops. If the name is invalid, it yields a single Group
// whose Err method reports that.
func (m *Messenger) Watch(ctx context.Context, group string) iter.Seq[Group] {
	g := &m.groups
	group = withAt(group)
	return func(yield func(Group) bool) {
		if valid.Group(group) != nil {
			// The error is permanent, so there is nothing to watch.
			yield(g.snapshot(group))
			return
		}
		var last Group
		for first := true; ; first = false {
			changed := g.dir.GroupsChanged()
			present, err := await.Fetched(ctx, g.dir, group, func() (Group, error) {
				s := g.snapshot(group)
				return s, s.err
			})
			if ctx.Err() != nil || m.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			if (first || !present.sameMembers(last)) && !yield(present) {
				return
			}
			last = present
			select {
			case <-changed:
			case <-ctx.Done():
			case <-m.ctx.Done():
			}
		}
	}
}

// DrainGroup waits until no handler is running for a message to group, specified as "workers" or "@workers".
// Call it after the node has left the group. Do not call it from one of those handlers.
func (m *Messenger) DrainGroup(ctx context.Context, group string) error {
	count := m.groups.countersOf(&wirefmt.Job{Group: withAt(group)})
	backoff := await.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}
	for count.active.Load() > 0 {
		if !backoff.Sleep(ctx) {
			return fmt.Errorf("unicast: drain %s: %d handlers still running: %w", group, count.active.Load(), await.Cause(ctx))
		}
	}
	return nil
}

// GroupStats returns this node's statistics for each group that it is in, keyed by name, such as "@workers".
// Tag groups appear only after their first message.
func (m *Messenger) GroupStats() map[string]GroupStats {
	g, all := &m.groups, make(map[string]GroupStats)
	names := g.dir.OwnGroups()
	for group := range g.counters.Range {
		names = append(names, group.(string))
	}
	for _, group := range names {
		if _, done := all[group]; done || !g.dir.InGroup(group) {
			continue
		}
		c := g.countersOf(&wirefmt.Job{Group: group})
		stats := GroupStats{Running: int(c.running.Load()), Handled: c.handled.Load(), Failed: c.failed.Load(), Rejected: c.rejected.Load()}
		stats.addLimits(m.handler, group, make(map[*Slots]bool))
		all[group] = stats
	}
	return all
}

// GroupStatsOf fetches the [Messenger.GroupStats] of another node. It returns the errors of
// [Messenger.Request], including [ErrNoListener] if the node runs a version without group support.
func (m *Messenger) GroupStatsOf(ctx context.Context, node string) (map[string]GroupStats, error) {
	reply, err := messengerAPI{m}.RequestReserved(ctx, node, protocol.TopicGroupStats, nil)
	if err != nil {
		return nil, err
	}
	var all map[string]GroupStats
	if err := json.Unmarshal(reply, &all); err != nil {
		return nil, fmt.Errorf("unicast: group statistics of %s: %w", node, err)
	}
	return all, nil
}

// A jobSpec describes a job apart from its envelope. Only the job of a Feed has more than a group.
type jobSpec struct {
	group      string
	topic      string        // the application's topic, which determines the slots that the job uses on the member
	isUnlisted bool          // the member need not have entered the group
	timeout    time.Duration // if positive, limits the member's handler from when the member receives the job
	position   uint8         // the job's position in the start order; see wirefmt.Job.Place
}

// groups sends and receives jobs, which are messages addressed to a group. It performs the I/O, while package jobs
// selects members and manages their slots. The comment of that package explains the protocol, including tickets (a
// sender's requests to reserve slots on a member).
type groups struct {
	m      *Messenger
	dir    directory
	sender *jobs.Sender
	cache  groupCache

	serving     context.Context // canceled when Shutdown starts
	stopServing context.CancelFunc
	tickets     ticketCount
	background  *Slots   // bounds pushes and Accepted messages for handlers without a limit
	limiters    sync.Map // maps reserved topics to reservedSlots
	counters    sync.Map // maps group names to *groupCounters
}

var (
	errOwnerOfNode  = errors.New("the Owner option requires a group, such as @workers")
	errKeyNeedsNode = errors.New("each member remembers only its own idempotency keys; also set an owner, or send to a node")
)

func (g *groups) init(m *Messenger) {
	g.m, g.dir = m, m.dir
	// Each ticket is an outstanding call, so limit tickets to leave most of Config.InFlight and Config.MaxConnections
	// for messages.
	g.tickets.perSender = m.cfg.InFlight / 4
	g.sender = jobs.NewSender(jobs.Config{
		Host: groupHost{g}, Done: m.ctx.Done(), Go: m.tasks.Start, Warn: m.pool.Warn,
		Tickets: g.tickets.perSender, TicketPeers: m.cfg.MaxConnections / 2,
	})
	g.serving, g.stopServing = context.WithCancel(m.ctx)
	g.background = NewSlots(m.cfg.InFlight)
	m.reserved.Store(protocol.TopicGroupStats, reservation{fn: g.serveStats})
}

// list returns the members of group that advertise ServiceRep, in random order, or an error if there are none. If names
// is not empty, it replaces the group's members. If the list may be incomplete, it is returned along with
// await.ErrNotFetched.
func (g *groups) list(group string, names []string) (members []jobs.Member, err error) {
	if err := valid.Group(group); err != nil {
		return nil, err
	}
	if len(names) == 0 {
		names, err = g.dir.GroupMembers(group)
	}
	incomplete := err
	if errors.Is(err, wiring.ErrPartialView) && !wiring.IsNotJoined(err) {
		incomplete = nil // a partial list is enough, because a call needs only one member and no more can be fetched
	}
	for _, name := range names {
		var ep codec.Endpoint
		ep, err = g.m.dir.Lookup(name, ServiceRep)
		if err == nil {
			members = append(members, jobs.Member{Name: name, Instance: ep.Instance})
		}
	}
	if len(members) == 0 {
		return nil, err
	}
	rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	return members, incomplete
}

// awaitList is like list, but waits for the node to fetch missing membership data. A list that is still incomplete
// is not an error.
func (g *groups) awaitList(ctx context.Context, group string) ([]jobs.Member, error) {
	members, err := await.Fetched(ctx, g.dir, group, func() ([]jobs.Member, error) { return g.list(group, nil) })
	if len(members) == 0 {
		return nil, err
	}
	return members, nil
}

func withAt(group string) string { return "@" + strings.TrimPrefix(group, "@") }

func (g *groups) snapshot(group string) Group {
	changed := g.dir.GroupsChanged() // must precede the listing, or a concurrent change would be missed
	s, found := g.cache.get(changed, group)
	if !found {
		s = g.takeSnapshot(group)
		// Do not cache errors. A fetch can time out without a cluster change, and callers could fill the cache with
		// empty groups.
		if s.err == nil {
			g.cache.put(changed, s)
		}
	}
	return s
}

func (g *groups) takeSnapshot(group string) Group {
	group = withAt(group)
	// Overdue nodes are those whose group membership was not fetched in time. Collect them before listing, or a node
	// that responds in between would be missing from both sets.
	overdue := make(map[string]error)
	maps.Copy(overdue, g.dir.Overdue(group))
	members, err := g.list(group, nil)
	// Collect them again to include nodes that became overdue during the listing.
	maps.Copy(overdue, g.dir.Overdue(group))
	return newGroup(group, members, overdue, err)
}

type groupCache struct {
	mu      sync.RWMutex
	changed <-chan struct{}  // identifies the cluster state; the node returns a new channel after each change
	groups  map[string]Group // keyed by name without the '@'
}

func (c *groupCache) get(changed <-chan struct{}, group string) (Group, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	s, found := c.groups[strings.TrimPrefix(group, "@")]
	return s, found && c.changed == changed
}

func (c *groupCache) put(changed <-chan struct{}, s Group) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.changed != changed {
		c.changed, c.groups = changed, make(map[string]Group)
	}
	c.groups[s.name[1:]] = s
}
