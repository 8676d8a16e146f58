package unicast

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
)

// groups sends and receives the messages for groups. Package jobs has the protocol and makes its decisions.
type groups struct {
	m      *Messenger
	dir    groupDirectory // nil: the Directory has no groups
	sender *jobs.Sender
	cache  groupCache

	serving     context.Context // ends when Shutdown begins
	stopServing context.CancelFunc
	tickets     ticketCount
	background  *Slots   // bounds pushes and Accepted messages for handlers without a limit
	limiters    sync.Map // Limiter by reserved topic
	counters    sync.Map // *groupCounters by group
}

// groupDirectory is a Directory that has groups; *cluster.Node is one.
type groupDirectory interface {
	GroupMembers(group string) ([]string, error)
	GroupsChanged() <-chan struct{}
	Groups() map[string][]string
	InGroup(group string) bool
}

var (
	errNoGroups     = errors.New("this node's Directory has no groups")
	errOwnerOfNode  = errors.New("option Owner is for a group, such as @workers")
	errKeyNeedsNode = errors.New("each member remembers only its own idempotency keys; give an owner too, or name a node")
)

func (g *groups) init(m *Messenger) {
	g.m = m
	g.dir, _ = m.dir.(groupDirectory)
	if d, ok := m.dir.(interface{ Generation(any) *atomic.Uint64 }); ok {
		g.cache.enabled = g.dir != nil && d.Generation(d) != nil
	}
	// Tickets are open calls. They leave most of Config.InFlight and Config.MaxConnections to messages.
	g.tickets.each = m.cfg.InFlight / 4
	g.sender = jobs.NewSender(jobs.Config{
		Host: groupHost{g}, Done: m.ctx.Done(), Go: m.tasks.Start, Warn: m.pool.Warn,
		Tickets: g.tickets.each, TicketPeers: m.cfg.MaxConnections / 2,
	})
	g.serving, g.stopServing = context.WithCancel(m.ctx)
	g.background = NewSlots(m.cfg.InFlight)
	m.reserved.Store(groupStatsTopic, reservation{fn: g.serveStats})
}

// ReportNode stores in to the node that a Send, Request or Ping went to. For a group that is the member
// that handled the message, or may have, and "" if the Outcome is NotDelivered.
func ReportNode(to *string) CallOption {
	return option(func(o *callOptions) { o.node = to })
}

// Owner sends a group's message to the member that key belongs to, and waits while that member is busy.
//
// Keys are spread over the names of the live members by rendezvous hashing. When one of N members comes or
// goes, about one key in N moves. This is affinity, not a lock: senders may disagree until gossip has
// spread a change, and during a partition.
//
// With cluster.Config.FetchOnDemand, a live node may not have said yet whether it is a member. If it would own
// key, the call waits for its answer, and fails with cluster.ErrNotFetched when ctx ends first.
func Owner(key string) CallOption {
	return option(func(o *callOptions) { o.owner, o.owned = key, true })
}

// OwnerOf returns the member of group that key belongs to now: it is [Group.Owner] of [Messenger.Group].
// Use it with Push and Stream, which take no options.
func (m *Messenger) OwnerOf(group, key string) (string, error) { return m.Group(group).Owner(key) }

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
	members, err := await.Fetched(ctx, g.dir, group, func() ([]jobs.Member, error) { return g.list(group, nil) })
	if len(members) == 0 {
		return nil, err
	}
	return members, nil
}

// Job is a request to a reserved topic at one free member of a group.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Request] with a group, such as "@workers".
type Job struct {
	Group    string // such as "@workers"
	Topic    string // the user's topic, which selects the member's slots
	Reserved string // the topic of the ReservedFunc, which runs while it holds a slot
	Body     []byte

	// Prepare, if set, returns the body in place of Body. It is called when a member is chosen, which as
	// a rule has reserved a slot. It is called again only if that attempt was NotDelivered,
	// or the call is Idempotent. Its error ends the call.
	Prepare func(member string) ([]byte, error)

	// Rejected, if set, is called when a prepared attempt was NotDelivered and the job waits for another member.
	Rejected func(cause error)

	// Members, if there are any, replace the Directory's members for all waiting jobs with this Group
	// and these topics. They need not have entered Group.
	Members []string

	// Revision orders the values of Members. They replace none of a higher revision.
	Revision uint64

	// Timeout, if positive, is the deadline for the member's handler. It begins when the member gets the job.
	Timeout time.Duration

	// Avoid are members that get the job only if no other can.
	Avoid []string
}

// Dispatch sends j as [Messenger.Request] sends to a group. member is as for [ReportNode].
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Request] with a group, such as "@workers".
func (m *Messenger) Dispatch(ctx context.Context, j Job, options ...CallOption) (reply []byte, member string, err error) {
	if err := errors.Join(checkReserved(j.Reserved), userTopic(j.Topic), codec.ValidGroup(j.Group)); err != nil {
		return nil, "", &Error{Op: "request", Node: j.Group, Group: j.Group, Err: err}
	}
	options = append([]CallOption{option(func(o *callOptions) { o.job, o.node = &j, &member })}, options...)
	reply, err = m.callUnchecked(ctx, codec.KindRequest, j.Group, j.Reserved, j.Body, nil, m.cfg.maxReserved(), 0, options)
	return reply, member, err
}

// UpdateMembers gives j.Members, which is not empty, to the waiting jobs with the group and topics of j.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Request] with a group, such as "@workers".
func (m *Messenger) UpdateMembers(j Job) {
	q := m.groups.sender.Queue(j.key())
	defer q.Release()
	q.SetMembers(j.Members, j.Revision)
}

func (j *Job) key() jobs.Key {
	return jobs.Key{Group: j.Group, Topic: j.Topic, Reserved: j.Reserved, Kind: codec.KindRequest, Unlisted: len(j.Members) > 0}
}
