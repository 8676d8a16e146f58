package pubsub

import (
	"container/list"
	"fmt"
	"hash/maphash"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast"
)

// largeJob is the size in bytes above which a job is only sent for a reserved slot.
const largeJob = 64 << 10

// groupRoute is where the messages of one topic go within a group.
type groupRoute struct {
	name         string
	members      []*peer
	minBodyLimit int // of the members' limits for a body

	// class is a digest of the members and their matching patterns. Topics of one class use the same
	// slots at each member, so "orders.17" and "orders.18" wait in one backlog.
	class uint64
}

var classSeed = maphash.MakeSeed()

// digestOf returns the share that one subscription has in a digest. Shares are added, so their order does not matter.
func digestOf(p *peer, pattern string) uint64 {
	type subscription struct {
		node, pattern string
		limit         int
	}
	return maphash.Comparable(classSeed, subscription{p.name, pattern, p.maxBody()})
}

func (p *peer) maxBody() int { return p.maxCall - mailboxOverhead }

// add adds a member's matching pattern. The patterns of one member come in a row.
func (g *groupRoute) add(p *peer, pattern string) {
	if len(g.members) == 0 || p.maxBody() < g.minBodyLimit {
		g.minBodyLimit = p.maxBody()
	}
	g.members = appendOnce(g.members, p)
	g.class += digestOf(p, pattern)
}

// group returns the route within a group, or nil if that has no live member for the topic.
func (r *route) group(name string) *groupRoute {
	for _, g := range r.groups {
		if g.name == name {
			return g
		}
	}
	return nil
}

// backlogKey is what the jobs of one backlog have in common. The zero value is for jobs without a subscriber.
type backlogKey struct {
	class   uint64 // see groupRoute; it also covers the members that are left out
	large   bool   // such jobs are sent in another way
	awaited bool   // Publish waits for them, so they take turns with a backlog and do not wait behind it
}

// isLarge reports whether the job for a message with size bytes of body is over largeJob.
func isLarge(h *codec.TopicHead, size int) bool { return codec.TopicCallSize+h.Size()+size > largeJob }

// eligibleMembers returns the members that may get a body of size bytes, and the class of its backlog.
func (g *groupRoute) eligibleMembers(size int, excluded []string) (class uint64, members []*peer) {
	if size <= g.minBodyLimit && excluded == nil {
		return g.class, g.members
	}
	class = g.class
	for _, p := range g.members {
		if size <= p.maxBody() && !slices.Contains(excluded, p.name) {
			members = append(members, p)
		} else {
			class += digestOf(p, "")
		}
	}
	return class, members
}

// backlogFor returns the backlog of j and the members that may get it, or why none may.
func (g *groupRoute) backlogFor(j *groupJob) (key backlogKey, members []*peer, err error) {
	key = backlogKey{large: j.large, awaited: j.done != nil}
	key.class, members = g.eligibleMembers(j.size, j.excluded)
	if members != nil {
		return key, members, nil
	}
	limit := 0
	for _, p := range g.members {
		limit = max(limit, p.maxBody())
	}
	if j.size > limit || j.failure == nil {
		// The body is too large for each member that has not rejected it.
		return key, nil, &codec.LimitError{What: "body", Size: j.size, Limit: limit}
	}
	return key, nil, j.failure
}

// groupBacklog is the jobs that wait for the same slots of the same members. The mailbox pulls them.
type groupBacklog struct {
	key     backlogKey
	members []string      // that may get them
	waiting list.List     // of *groupJob, by number
	bytes   int           // of their calls
	feed    *unicast.Feed // nil: they have no subscriber
	offered int           // jobs that feed was told of and has not pulled

	jobs    int            // those that wait, and those at members
	memory  budget.Account // of these jobs, unless Publish waits for them
	waiters waitQueue      // see publish_backpressure.go
}

// placeLocked makes j wait for the members that may get it now, or drops it.
func (x *publisher) placeLocked(j *groupJob) {
	if x.closed {
		x.abandonLocked(j, ErrClosed)
		return
	}
	if j.done != nil && j.ctx.Err() != nil && j.failure != nil {
		x.dropJobLocked(j) // nobody would withdraw it any more
		return
	}
	g := x.routeLocked(j.topic).group(j.queue.name)
	if g == nil {
		x.awaitSubscriberLocked(j)
		return
	}
	if j.backlog != nil && j.backlog.feed == nil {
		// The job has waited without a subscriber, and now has one again.
		j.orphanedAt = time.Time{}
	}
	switch key, members, err := g.backlogFor(j); {
	case err == nil:
		x.enqueueLocked(j, key, members)
	case err == error(j.failure):
		// Each member that could take the job has rejected it. The last rejection is its result.
		x.dropJobLocked(j)
	default:
		x.abandonLocked(j, err)
	}
}

// awaitSubscriberLocked keeps a job for Config.GroupWait after the last member for its topic has gone.
func (x *publisher) awaitSubscriberLocked(j *groupJob) {
	if j.done != nil || j.notice || x.isOverdueLocked(j) {
		// A waiting Publish learns it at once, and a notice is not worth the wait.
		x.abandonLocked(j, ErrNoSubscribers)
		return
	}
	x.enqueueLocked(j, backlogKey{}, nil)
	q, at := j.queue, j.orphanedAt.Add(x.cfg.GroupWait)
	if q.expiry != nil && !at.Before(q.expiryAt) {
		// The timer is set for an earlier job, and sorts this one too.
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

// enqueueLocked makes j wait in the backlog with that key.
func (x *publisher) enqueueLocked(j *groupJob, key backlogKey, members []*peer) {
	if j.backlog == nil || j.backlog.key != key {
		// The job is new, or the members that may get it have changed.
		x.leaveBacklogLocked(j)
		j.backlog = x.backlogLocked(j, key, members)
		j.backlog.jobs++
		if !key.awaited {
			j.backlog.memory.Force(j.cost())
		}
	}
	if j.waiting != nil {
		// The job was sorted again, and keeps its position.
		return
	}
	b := j.backlog
	if last := b.waiting.Back(); last == nil || last.Value.(*groupJob).number < j.number {
		j.waiting = b.waiting.PushBack(j)
	} else { // it comes back, and so is among the oldest
		later := b.waiting.Front()
		for later.Value.(*groupJob).number < j.number {
			later = later.Next()
		}
		j.waiting = b.waiting.InsertBefore(j, later)
	}
	b.bytes += len(j.call)
	b.offer()
}

// backlogLocked returns the backlog with that key, which it adds for j if need be.
func (x *publisher) backlogLocked(j *groupJob, key backlogKey, members []*peer) *groupBacklog {
	q := j.queue
	if b := q.backlogs[key]; b != nil {
		return b
	}
	b := &groupBacklog{key: key, memory: x.mail.Budget().Account(0)}
	q.backlogs[key] = b
	if members == nil {
		// These jobs have no subscriber, so nothing pulls them.
		return b
	}
	var names []string
	for _, p := range members {
		names = append(names, p.name)
	}
	slices.Sort(names)
	b.members = slices.Compact(names)
	b.feed = x.mail.Feed(unicast.FeedConfig{
		Group: q.name, Topic: j.topic, Reserved: protocol.TopicPubsub, Members: b.members, Class: fmt.Sprint(key.class),
		Pull: func(claim *unicast.Claim) { x.pull(b, claim) },
	})
	return b
}

// offer tells the feed how many jobs wait.
func (b *groupBacklog) offer() {
	if n := b.waiting.Len(); b.feed != nil && n != b.offered {
		b.offered += b.feed.Offer(n-b.offered, b.bytes/max(n, 1))
	}
}

// takeOldestLocked returns the job for a slot that the feed of b has found, or nil if its jobs have gone elsewhere.
func (x *publisher) takeOldestLocked(b *groupBacklog) *groupJob {
	b.offered--
	defer b.offer()
	for b.waiting.Len() > 0 {
		j := b.waiting.Front().Value.(*groupJob)
		if x.node.Identity() != nil {
			x.placeLocked(j) // a new policy may treat its topic differently from the others of its class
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

// leaveBacklogLocked takes j out of its backlog, if it has one, and ends a backlog that is empty then.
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
	j.backlog = nil
	b.jobs--
	if b.jobs > 0 {
		return
	}
	delete(j.queue.backlogs, b.key)
	if b.feed != nil {
		b.feed.Close()
	} else {
		// That was the last job without a subscriber.
		j.queue.stopExpiry()
	}
}

// needsReassignLocked reports whether a change of the routes may concern the jobs of q. Most changes concern other
// subscriptions, and sorting a long backlog for each would hold up Publish.
func (x *publisher) needsReassignLocked(q *groupQueue) bool {
	before := q.interest
	q.interest = 1 // so it differs from the 0 of jobs that were never sorted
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
	for key, b := range q.backlogs { // the policy may have changed
		if b.waiting.Len() == 0 {
			// All its jobs are at members, and are placed anew if they come back.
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

// reassignJobsLocked moves each waiting job of q to its present backlog, and drops those that have none.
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

// fullest returns the bytes in the fullest backlog of q.
func (q *groupQueue) fullest() (bytes int) {
	for _, b := range q.backlogs {
		bytes = max(bytes, b.memory.Held())
	}
	return bytes
}

// backlogOf returns the backlog on g for a message with size bytes of body that is not awaited, or nil if there
// is none. q may be nil.
func (q *groupQueue) backlogOf(g *groupRoute, h *codec.TopicHead, size int) *groupBacklog {
	if q == nil {
		return nil
	}
	class, _ := g.eligibleMembers(size, nil)
	return q.backlogs[backlogKey{class: class, large: isLarge(h, size)}]
}
