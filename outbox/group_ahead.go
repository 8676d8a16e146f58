package outbox

import (
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/wiring"
)

// This file assigns a job in the commit that stores it, to the member that will probably have a slot for it. The job is
// still sent only after a member has reserved a slot, so a wrong guess costs nothing but the commit that a right one
// saves. Until the job is sent, the running Outbox treats it as unassigned. Only after a crash does the assignment count,
// and its member is then asked about the job.

const (
	// unsentTime is how long a member may take to reserve a slot, beyond its round trips, before the assignment is
	// removed.
	unsentTime = 100 * time.Millisecond

	maxUnsentBytes = 4 << 20
)

// An unsentJob is a message whose assignment is on disk, but which has not been sent. Outbox.mu guards it.
type unsentJob struct {
	to       assignment
	message  record
	size     int // of the encoded record
	deadline time.Time
	isVoid   bool // the assignment may not be on disk, so it must not be used
}

type groupTopic struct{ group, topic string }

// A favorite is the member to which one commit assigns the new messages of a topic.
type favorite struct {
	to       assignment
	deadline time.Time
	room     int // for further messages
	bytes    int // that may still be added to Outbox.unsent
}

// assignAhead assigns a new message if a member had a free slot at its last reply, and no other message is waiting for
// that slot. The message must not be crash-sensitive.
func (c *change) assignAhead(id ID, message *record, size int) {
	o, key := c.o, groupTopic{id.Node, message.topic}
	f := c.favorites[key]
	if f == nil {
		if c.favorites == nil {
			c.favorites = make(map[groupTopic]*favorite)
		}
		f = o.favoriteFor(key)
		c.favorites[key] = f
	}
	if f.room <= 0 || f.bytes < size {
		return
	}
	f.room--
	f.bytes -= size
	u := &unsentJob{to: f.to, message: *message, size: size, deadline: f.deadline}
	u.to.attempt = o.nextAttempt()
	c.writeAssignment(id, u.to)
	c.then(func() {
		u.isVoid = !c.isDurable
		o.unsent[id] = u
		o.unsentBytes += size
	})
}

func (o *Outbox) favoriteFor(key groupTopic) *favorite {
	member, room := o.mail.Favorite(feedConfig(key.group, key.topic, func(func() []wiring.Claim) {}))
	to, err := o.assignmentTo(member)
	if room <= 0 || err != nil || o.delivering.Err() != nil {
		return new(favorite)
	}
	deadline := time.Now().Add(unsentTime + 2*o.mail.RoundTrip(member))

	o.mu.Lock()
	defer o.mu.Unlock()
	if q := o.queues[key.group]; q != nil && q.pool != nil {
		room -= q.pool.waitingLocked(key.topic)
	}
	return &favorite{to: to, deadline: deadline, room: room, bytes: maxUnsentBytes - o.unsentBytes}
}

// waitingLocked returns the number of new messages of topic that are in backlogs. o.mu is held.
func (p *pool) waitingLocked(topic string) (n int) {
	if ts := p.topics[topicKey{topic: topic}]; ts != nil {
		for _, b := range ts.backlogs {
			n += len(b.messages)
		}
	}
	return n
}

// takeUnsent reports whether the job is already assigned to the instance in j.to. If so, it completes j, and the
// assignment counts from now on.
func (j *outgoing) takeUnsent() bool {
	o := j.o
	o.mu.Lock()
	defer o.mu.Unlock()
	u := o.unsent[j.id()]
	if u == nil || u.isVoid || u.to.member != j.to.member || u.to.instance != j.to.instance {
		return false
	}
	if o.isCrashSensitive(&u.message, u.to) { // its time to live may be running out
		return false
	}
	o.forgetUnsentLocked(j.id())
	j.to, j.message = u.to, &u.message
	return true
}

// o.mu is held.
func (o *Outbox) forgetUnsentLocked(id ID) {
	if u := o.unsent[id]; u != nil {
		o.unsentBytes -= u.size
		delete(o.unsent, id)
	}
}

// unassignUnsent removes the assignment of a message if it has not been sent, and prevents takeUnsent from using it.
// Call it before any decision that depends on whether the message is assigned.
func (c *change) unassignUnsent(id ID) {
	o := c.o
	o.mu.Lock()
	u := o.unsent[id]
	if u != nil {
		u.isVoid = true
	}
	o.mu.Unlock()
	if u == nil {
		return
	}
	if readAssignment(c.tx, id).attempt == u.to.attempt { // this change may have replaced it already
		c.tx.Bucket(bucketAssignments).Delete(idKey(id))
	}
	c.then(func() { o.forgetUnsentLocked(id) })
}

func (c *change) unassignAllUnsent() error {
	c.o.mu.Lock()
	ids := slices.Collect(maps.Keys(c.o.unsent))
	c.o.mu.Unlock()
	for _, id := range ids {
		c.unassignUnsent(id)
	}
	return nil
}

func (o *Outbox) hasUnsent() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.unsent) > 0
}

// unassignOverdue removes the assignments for which no slot was reserved in time. After a crash, such a job would
// needlessly depend on its member. If the commit fails, the next call tries again.
func (p *pool) unassignOverdue() {
	var ops []*op
	now := time.Now()
	p.o.mu.Lock()
	for id, u := range p.o.unsent {
		// A later scan could still read the assignment, and would take it for an attempt in flight.
		if id.Node == p.q.node && id.Seq <= p.scanned && !now.Before(u.deadline) {
			u.deadline = now.Add(recordInterval)
			ops = append(ops, &op{patience: canWait, then: func(error) {}, apply: func(c *change) error {
				c.unassignUnsent(id)
				return nil
			}})
		}
	}
	p.o.mu.Unlock()
	p.o.start(ops...)
}
