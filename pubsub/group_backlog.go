package pubsub

import (
	"container/list"
	"fmt"
	"hash/maphash"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
)

// largeJob is the size in bytes above which a job is sent only after the member has reserved a slot for it.
const largeJob = 64 << 10

type groupRoute struct {
	name         string
	members      []*peer
	minBodyLimit int // the smallest body size limit among the members

	// class is a digest of the members and their matching patterns. Topics with the same class, such as "orders.17" and
	// "orders.18", use the same handler slots and therefore share a backlog.
	class uint64
}

var classSeed = maphash.MakeSeed()

// digestOf hashes one subscription. A digest is the sum of such hashes, so their order does not matter.
func digestOf(p *peer, pattern string) uint64 {
	type subscription struct {
		node, pattern string
		limit         int
	}
	return maphash.Comparable(classSeed, subscription{p.name, pattern, p.maxBody()})
}

func (p *peer) maxBody() int { return p.maxCall - callOverhead }

// add records a member's matching pattern. All patterns of one member must be added consecutively.
func (g *groupRoute) add(p *peer, pattern string) {
	if len(g.members) == 0 || p.maxBody() < g.minBodyLimit {
		g.minBodyLimit = p.maxBody()
	}
	g.members = appendOnce(g.members, p)
	g.class += digestOf(p, pattern)
}

func (r *route) group(name string) *groupRoute {
	for _, g := range r.groups {
		if g.name == name {
			return g
		}
	}
	return nil
}

// A backlogKey identifies a backlog within a group. The zero value is the backlog of jobs that have no subscriber.
type backlogKey struct {
	class   uint64 // groupRoute.class, adjusted for the members that cannot receive the job
	large   bool
	awaited bool // Publish is waiting for these jobs; a separate backlog keeps them from queuing behind other jobs
}

func isLarge(h *wirefmt.TopicHead, size int) bool {
	return wirefmt.TopicCallSize+h.Size()+size > largeJob
}

// eligibleMembers returns the members that can receive the headers h and a body of size bytes, and the class of the
// corresponding backlog.
func (g *groupRoute) eligibleMembers(h codec.Headers, size int, excluded []string) (class uint64, members []*peer) {
	if size <= g.minBodyLimit && excluded == nil && g.checkHeaders(h) == nil {
		return g.class, g.members
	}
	class = g.class
	for _, p := range g.members {
		if size <= p.maxBody() && p.checkHeaders(h) == nil && !slices.Contains(excluded, p.name) {
			members = append(members, p)
		} else {
			class += digestOf(p, "")
		}
	}
	return class, members
}

// checkHeaders returns an error if any member would not accept h.
func (g *groupRoute) checkHeaders(h codec.Headers) error {
	for _, p := range g.members {
		if err := p.checkHeaders(h); err != nil {
			return err
		}
	}
	return nil
}

func (g *groupRoute) backlogFor(j *groupJob) (key backlogKey, members []*peer, err error) {
	key = backlogKey{large: j.large, awaited: j.done != nil}
	key.class, members = g.eligibleMembers(j.headers, j.size, j.excluded)
	if members != nil {
		return key, members, nil
	}
	if err := g.checkHeaders(j.headers); err != nil {
		return key, nil, err
	}
	limit := 0
	for _, p := range g.members {
		limit = max(limit, p.maxBody())
	}
	if j.size > limit || j.failure == nil {
		// The body is too large for every member that has not already rejected it.
		return key, nil, &codec.LimitError{What: "body", Size: j.size, Limit: limit}
	}
	return key, nil, j.failure
}

// A groupBacklog queues the jobs that can go to the same subscriptions on the same group members. The Messenger takes a
// job whenever one of those members can accept it.
type groupBacklog struct {
	key     backlogKey
	members []string
	waiting list.List   // *groupJob values, ordered by number
	bytes   int         // total size of the waiting jobs' calls
	feed    wiring.Feed // nil if the jobs have no subscriber
	offered int         // jobs offered to feed and not yet pulled

	jobs      int            // waiting and in-flight jobs
	memory    budget.Account // not charged for jobs that Publish waits for
	lastTaken time.Time      // when a member last took a job, or the backlog was created
	waiters   waitQueue      // blocked Publish calls; see publish_backpressure.go
}

func (x *publisher) placeLocked(j *groupJob) {
	if x.closed {
		x.abandonLocked(j, ErrClosed)
		return
	}
	if j.done != nil && j.ctx.Err() != nil && j.failure != nil {
		// Publish was cancelled while the job was in flight, so withdrawJob could not remove the job. Do not retry it.
		x.dropJobLocked(j)
		return
	}
	g := x.routeLocked(j.topic).group(j.queue.name)
	if g == nil {
		x.awaitSubscriberLocked(j)
		return
	}
	if j.backlog != nil && j.backlog.feed == nil {
		j.orphanedAt = time.Time{}
	}
	switch key, members, err := g.backlogFor(j); {
	case err == nil:
		x.enqueueLocked(j, key, members)
	case err == error(j.failure):
		// Every eligible member has rejected the job, so the last rejection is its result.
		x.dropJobLocked(j)
	default:
		x.abandonLocked(j, err)
	}
}

func (x *publisher) awaitSubscriberLocked(j *groupJob) {
	if j.done != nil || j.notice || x.isOverdueLocked(j) {
		x.abandonLocked(j, ErrNoSubscribers)
		return
	}
	x.enqueueLocked(j, backlogKey{}, nil)
	q, at := j.queue, j.orphanedAt.Add(x.cfg.GroupWait)
	if q.expiry != nil && !at.Before(q.expiryAt) {
		// The timer is set for an earlier job, and will recheck this job too.
		return
	}
	q.stopExpiry()
	q.expiryAt = at
	q.expiry = time.AfterFunc(time.Until(at), func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.reassignJobsLocked(q)
	})
}

func (q *groupQueue) stopExpiry() {
	if q.expiry != nil {
		q.expiry.Stop()
		q.expiry = nil
	}
}

func (x *publisher) enqueueLocked(j *groupJob, key backlogKey, members []*peer) {
	if j.backlog == nil || j.backlog.key != key {
		x.leaveBacklogLocked(j)
		j.backlog = x.backlogLocked(j, key, members)
		j.backlog.jobs++
		if !key.awaited {
			j.backlog.memory.Force(j.cost())
		}
	}
	if j.waiting != nil {
		return
	}
	b := j.backlog
	if last := b.waiting.Back(); last == nil || last.Value.(*groupJob).number < j.number {
		j.waiting = b.waiting.PushBack(j)
	} else { // a requeued job is among the oldest, so search from the front
		later := b.waiting.Front()
		for later.Value.(*groupJob).number < j.number {
			later = later.Next()
		}
		j.waiting = b.waiting.InsertBefore(j, later)
	}
	b.bytes += len(j.call)
	b.offer()
}

func (x *publisher) backlogLocked(j *groupJob, key backlogKey, members []*peer) *groupBacklog {
	q := j.queue
	if b := q.backlogs[key]; b != nil {
		return b
	}
	b := &groupBacklog{key: key, lastTaken: time.Now(), memory: friend.Of(x.mail).Budget().Account(0)}
	q.backlogs[key] = b
	if members == nil {
		return b
	}
	var names []string
	for _, p := range members {
		names = append(names, p.name)
	}
	slices.Sort(names)
	b.members = slices.Compact(names)
	b.feed = friend.Of(x.mail).Feed(wiring.FeedConfig{
		Group: q.name, Topic: j.topic, Reserved: protocol.TopicPubsub, Members: b.members, Class: fmt.Sprint(key.class),
		Pull: func(claim wiring.Claim) { x.pull(b, claim) },
	})
	return b
}

func (b *groupBacklog) offer() {
	if n := b.waiting.Len(); b.feed != nil && n != b.offered {
		b.offered += b.feed.Offer(n-b.offered, b.bytes/max(n, 1))
	}
}

// takeOldestLocked removes and returns the oldest job of b after the feed has chosen a member. It returns nil if all
// jobs have since been moved or dropped.
func (x *publisher) takeOldestLocked(b *groupBacklog) *groupJob {
	b.offered--
	b.lastTaken = time.Now()
	defer b.offer()
	for b.waiting.Len() > 0 {
		j := b.waiting.Front().Value.(*groupJob)
		if x.node.Identity() != nil {
			// Recheck the job's route. After a policy change, its topic may have different members than the other
			// topics in this backlog.
			x.placeLocked(j)
		}
		if j.backlog == b {
			b.remove(j)
			return j
		}
	}
	return nil
}

func (b *groupBacklog) remove(j *groupJob) {
	b.waiting.Remove(j.waiting)
	j.waiting = nil
	b.bytes -= len(j.call)
}

func (x *publisher) leaveBacklogLocked(j *groupJob) {
	b := j.backlog
	if b == nil {
		return
	}
	if j.waiting != nil {
		b.remove(j)
		b.offer()
	}
	if !b.key.awaited {
		b.memory.Release(j.cost())
	}
	if len(b.waiters.waiters) > 0 {
		x.progress.Notify()
	}
	j.backlog = nil
	b.jobs--
	if b.jobs > 0 {
		return
	}
	delete(j.queue.backlogs, b.key)
	if b.feed != nil {
		b.feed.Close()
	} else {
		j.queue.stopExpiry()
	}
}

// needsReassignLocked reports whether a route change may affect the jobs of q. Most changes affect other
// subscriptions, and reassigning a long backlog for each of them would block Publish.
func (x *publisher) needsReassignLocked(q *groupQueue) bool {
	before := q.interest
	q.interest = 1 // start at 1, because 0 means that the digest is unknown
	for _, p := range x.peers {
		for s := range p.selectors {
			if s.group == q.name && p.presence == alive {
				q.interest += digestOf(p, s.pattern)
			}
		}
	}
	if q.interest != before {
		return true
	}
	for key, b := range q.backlogs { // a policy change can affect routes without changing the digest
		if b.waiting.Len() == 0 {
			// All jobs of this backlog are in flight. They are reassigned if they are rejected.
			continue
		}
		j := b.waiting.Front().Value.(*groupJob)
		var now backlogKey
		if g := x.routeLocked(j.topic).group(q.name); g != nil {
			now, _, _ = g.backlogFor(j)
		}
		if now != key {
			return true
		}
	}
	return false
}

func (x *publisher) reassignJobsLocked(q *groupQueue) {
	q.stopExpiry()
	for e := q.unfinished.Front(); e != nil; {
		j := e.Value.(*groupJob)
		e = e.Next()
		if j.waiting != nil {
			x.placeLocked(j)
		}
	}
}

func (q *groupQueue) fullest() (bytes int) {
	for _, b := range q.backlogs {
		bytes = max(bytes, b.memory.Held())
	}
	return bytes
}

// backlogOf returns the existing backlog that a message of size bytes would join, or nil. It ignores the backlogs of
// jobs that Publish waits for. q may be nil.
func (q *groupQueue) backlogOf(g *groupRoute, h *wirefmt.TopicHead, size int) *groupBacklog {
	if q == nil {
		return nil
	}
	class, _ := g.eligibleMembers(h.Headers, size, nil)
	return q.backlogs[backlogKey{class: class, large: isLarge(h, size)}]
}
