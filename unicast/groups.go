package unicast

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
)

// groups sends and receives the messages for groups. Package jobs has the protocol and makes its decisions.
type groups struct {
	m      *Messenger
	dir    wiring.GroupDirectory // nil: the Directory has no groups
	sender *jobs.Sender
	cache  groupCache

	serving     context.Context // ends when Shutdown begins
	stopServing context.CancelFunc
	tickets     ticketCount
	background  *Slots   // bounds pushes and Accepted messages for handlers without a limit
	limiters    sync.Map // Limiter by reserved topic
	counters    sync.Map // *groupCounters by group
}

var (
	errNoGroups     = errors.New("this node's Directory does not support groups")
	errOwnerOfNode  = errors.New("the Owner option requires a group, such as @workers")
	errKeyNeedsNode = errors.New("each member remembers only its own idempotency keys; also set an owner, or send to a node")
)

func (g *groups) init(m *Messenger) {
	g.m = m
	g.dir = m.deps.groups
	g.cache.enabled = g.dir != nil && m.deps.generation != nil
	// Tickets are open calls. They leave most of Config.InFlight and Config.MaxConnections to messages.
	g.tickets.each = m.cfg.InFlight / 4
	g.sender = jobs.NewSender(jobs.Config{
		Host: groupHost{g}, Done: m.ctx.Done(), Go: m.tasks.Start, Warn: m.pool.Warn,
		Tickets: g.tickets.each, TicketPeers: m.cfg.MaxConnections / 2,
	})
	g.serving, g.stopServing = context.WithCancel(m.ctx)
	g.background = NewSlots(m.cfg.InFlight)
	m.reserved.Store(protocol.TopicGroupStats, reservation{fn: g.serveStats})
}

// list returns the members of group that have a mailbox, in random order, or why there is none.
// names, if there are any, replace those of the Directory. With await.ErrNotFetched there may be more members.
func (g *groups) list(group string, names []string) (members []jobs.Member, err error) {
	if err := codec.ValidGroup(group); err != nil {
		return nil, err
	}
	if len(names) == 0 {
		if g.dir == nil {
			return nil, errNoGroups
		}
		names, err = g.dir.GroupMembers(group)
	}
	incomplete := err
	for _, name := range names {
		var ep codec.Endpoint
		ep, err = g.m.dir.Lookup(name, ServiceRep)
		// A member without a mailbox is left out. Its error is reported only if no member remains.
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

// awaitList is list after the Directory has fetched what it lacks. It prefers an incomplete list to none.
func (g *groups) awaitList(ctx context.Context, group string) ([]jobs.Member, error) {
	members, err := await.Fetched(ctx, g.m.deps.fetcher, group, func() ([]jobs.Member, error) { return g.list(group, nil) })
	if len(members) == 0 {
		return nil, err
	}
	return members, nil
}

// withAt returns a group's name with its '@'.
func withAt(group string) string { return "@" + strings.TrimPrefix(group, "@") }

// snapshot returns the present Group.
func (g *groups) snapshot(group string) Group {
	if !g.cache.enabled {
		return g.takeSnapshot(group)
	}
	changed := g.dir.GroupsChanged() // before the list, or a change in between would be missed
	s, found := g.cache.get(changed, group)
	if !found {
		s = g.takeSnapshot(group)
		if s.err == nil { // a fetch becomes overdue without a change, and there is no end of empty groups
			g.cache.put(changed, s)
		}
	}
	return s
}

func (g *groups) takeSnapshot(group string) Group {
	group = withAt(group)
	// Before the list, or a node that answers in between would be in neither.
	overdue := make(map[string]error)
	maps.Copy(overdue, g.m.deps.overdue.Overdue(group))
	members, err := g.list(group, nil)
	// And after it, for a node that the list has just gone on without.
	maps.Copy(overdue, g.m.deps.overdue.Overdue(group))
	return newGroup(group, members, overdue, err)
}

// groupCache has the Groups that were taken since the last change of the cluster.
type groupCache struct {
	enabled bool // the Directory's GroupsChanged also covers its Lookup

	mu      sync.RWMutex
	changed <-chan struct{}  // the Directory returns another channel after each change
	groups  map[string]Group // by name without '@'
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
