package unicast

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// groups is both sides of the protocol that gives a message for a group, a job, to a free member.
//
// The sender sends the job to a member that it believes free. A member that is not free rejects it at
// once, and each answer says how much room the member has. After two rejections the job waits at its
// sender, where it can still go anywhere. The sender then stands in line at three members, later at
// six, twelve and so on. The first with a free slot reserves it and answers. The sender releases the
// slots and leaves the lines that it no longer needs.
//
// The sender's state is a jobQueue, and the member's is Slots.
type groups struct {
	m   *Messenger
	dir groupDirectory // nil: the Directory has no groups

	mu       sync.Mutex
	queues   map[queueKey]*jobQueue
	sweepAt  int // the number of queues at which the unused ones are dropped
	tickets  atomic.Uint32
	linesOut lineQuota

	serving     context.Context // ends when Shutdown begins
	stopServing context.CancelFunc
	linesIn     lineQuota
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
	g.queues = make(map[queueKey]*jobQueue)
	g.tickets.Store(rand.Uint32())
	g.serving, g.stopServing = context.WithCancel(m.ctx)
	g.background = NewSlots(m.cfg.InFlight)
	g.linesIn = lineQuota{each: m.cfg.InFlight / 4, peers: math.MaxInt}
	g.linesOut = lineQuota{each: m.cfg.InFlight / 4, peers: m.cfg.MaxConnections / 2}
	m.reserved.Store(groupStatsTopic, reservation{fn: m.serveGroupStats})
}

// lineQuota bounds the line requests, so that they leave part of Config.InFlight and
// Config.MaxConnections to messages. Beyond the bound, senders poll.
type lineQuota struct {
	mu          sync.Mutex
	each, peers int
	used        map[string]int
}

func (q *lineQuota) take(peer string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.used[peer] >= q.each || q.used[peer] == 0 && len(q.used) >= q.peers {
		return false
	}
	if q.used == nil {
		q.used = make(map[string]int)
	}
	q.used[peer]++
	return true
}

func (q *lineQuota) put(peer string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.used[peer]--; q.used[peer] == 0 {
		delete(q.used, peer)
	}
}

// The bounds of a round trip. The kernel's figure omits the time in both processes.
const (
	minRTT = 100 * time.Microsecond
	maxRTT = 100 * time.Millisecond
)

func boundRTT(d time.Duration) time.Duration { return min(max(d, minRTT), maxRTT) }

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

// OwnerOf returns the member of group that key belongs to now; see [Owner]. Use it with Push and Stream,
// which take no options. The errors are those of a call to an empty or invalid group, and
// cluster.ErrNotFetched, since OwnerOf does not wait.
func (m *Messenger) OwnerOf(group, key string) (string, error) {
	members, err := m.groups.list(group, nil)
	if err == nil {
		err = ownerInDoubt(members, m.groups.overdue(group), key)
	}
	if err != nil {
		return "", &Error{Op: "send", Node: group, Group: group, Err: err}
	}
	return ownerAmong(members, key).name, nil
}

// ownerAmong returns the member with the highest weight for key, or nil.
func ownerAmong(members []*member, key string) (owner *member) {
	var highest uint64
	k := hashText(key)
	for _, w := range members {
		if weight := weigh(k, w.name); owner == nil || weight > highest {
			owner, highest = w, weight
		}
	}
	return owner
}

// ownerInDoubt returns the error of an overdue node that would own key if it were a member, or nil.
func ownerInDoubt(members []*member, overdue map[string]error, key string) error {
	if len(overdue) == 0 || len(members) == 0 {
		return nil
	}
	k := hashText(key)
	highest := weigh(k, ownerAmong(members, key).name)
	for name, err := range overdue {
		if weigh(k, name) > highest {
			return fmt.Errorf("the key's owner is not known: %w", err)
		}
	}
	return nil
}

// weigh returns the weight of a node for the hash of a key.
func weigh(key uint64, node string) uint64 { return mix(key ^ mix(hashText(node))) }

// hashText is FNV-1a, and mix the finalizer of SplitMix64. All releases must agree on both.
func hashText(s string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(s))
	return h.Sum64()
}

func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// list returns the members of group that have a mailbox, in random order, or why there is none.
// names, if there are any, replace those of the Directory. With await.ErrNotFetched there may be more members.
func (g *groups) list(group string, names []string) (members []*member, err error) {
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
		if ep, err = g.m.dir.Lookup(name, ServiceRep); err == nil {
			members = append(members, &member{name: name, instance: ep.Instance, room: assumedRoom})
		}
	}
	if len(members) == 0 {
		return nil, err
	}
	rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	return members, incomplete
}

// overdue returns the live nodes that list omits because they have not said in time whether they are members.
func (g *groups) overdue(group string) map[string]error { return await.Overdue(g.dir, group) }

// awaitList is list after the Directory has fetched what it lacks. It prefers an incomplete list to none.
func (g *groups) awaitList(ctx context.Context, group string) ([]*member, error) {
	members, err := await.Fetched(ctx, g.dir, group, func() ([]*member, error) { return g.list(group, nil) })
	if len(members) == 0 {
		return nil, err
	}
	return members, nil
}

// Job is a request to a reserved topic at one free member of a group. It is for Parley's own packages.
type Job struct {
	Group    string // such as "@workers"
	Topic    string // the user's topic, which selects the member's slots
	Reserved string // the topic of the ReservedFunc, which runs while it holds a slot
	Body     []byte

	// Prepare, if set, returns the body in place of Body. It is called when a member is chosen, which as
	// a rule has reserved a slot for one second. It is called again only if that attempt was NotDelivered,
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
// It is for Parley's own packages.
func (m *Messenger) Dispatch(ctx context.Context, j Job, options ...CallOption) (reply []byte, member string, err error) {
	if err := errors.Join(checkReserved(j.Reserved), userTopic(j.Topic), codec.ValidGroup(j.Group)); err != nil {
		return nil, "", &Error{Op: "request", Node: j.Group, Group: j.Group, Err: err}
	}
	options = append([]CallOption{option(func(o *callOptions) { o.job, o.node = &j, &member })}, options...)
	reply, err = m.callUnchecked(ctx, codec.KindRequest, j.Group, j.Reserved, j.Body, nil, m.cfg.maxReserved(), 0, options)
	return reply, member, err
}
