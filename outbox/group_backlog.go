package outbox

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast"
)

const (
	maxFeeds  = 1024 // backlogs of one group that wait for a member at once; others wait for their turn
	maxProbes = 16   // messages in a row that show that their topic is put off, and that then try whether it still is
)

// topicState holds the backlogs and the backoff of one topic in a pool. A topic has one for new messages and one for
// retries, so that failing messages do not block new ones. Outbox.mu guards it.
type topicState struct {
	topicKey
	backlogs   map[backlogKey]*backlog
	retries    int // entries of pool.retries that belong to it
	tasks      int
	unrecorded int    // of the tasks, whose results the disk does not take
	problem    string // why this node could not send a message

	deferredAt    time.Time   // when all members last rejected a message
	rejections    int         // in a row
	rejectedSince time.Time   // the first of those rejections
	backoffTimer  *time.Timer // not nil: it backs off as a whole
	backoff       await.Backoff
}

type topicKey struct {
	topic   string
	isRetry bool
}

// backlogKey is what the messages of one backlog have in common.
type backlogKey struct {
	avoid          string // the members that they avoid, sorted
	crashSensitive bool   // see isCrashSensitive
	suspect        bool   // see crashState.needsIsolation
}

// backlog lists the messages of a topicState that are ready to send and have the same routing constraints. It offers
// them to the Messenger through a unicast.Feed. Outbox.mu guards it.
type backlog struct {
	key        backlogKey
	topicState *topicState
	avoid      []string
	messages   []dueMessage // in the order of their turns; some may have left the queue
	bytes      int
	supply     *openFeed // nil: none of them is offered
	blocked    bool      // it is in pool.blocked
}

type dueMessage struct {
	seq            uint64
	size           int
	crashSensitive bool
	crashes        crashState
	result         bool // a caller may wait for it
}

// openFeed is an open feed of a backlog.
type openFeed struct {
	feed    *unicast.Feed
	offered int // messages that the feed was told of and has not pulled
}

// topicStateLocked returns the topicState for key, which it adds if need be. o.mu is held.
func (p *pool) topicStateLocked(key topicKey) *topicState {
	if p.topics[key] == nil {
		p.topics[key] = &topicState{topicKey: key, backlogs: make(map[backlogKey]*backlog), backoff: notNowBackoff}
	}
	return p.topics[key]
}

// backlogOf returns the backlog of ts for m, which avoids those members. It adds it if need be.
func (ts *topicState) backlogOf(m dueMessage, avoid []string) *backlog {
	key := backlogKey{strings.Join(slices.Sorted(slices.Values(avoid)), " "), m.crashSensitive, m.crashes.needsIsolation()}
	if ts.backlogs[key] == nil {
		ts.backlogs[key] = &backlog{key: key, topicState: ts, avoid: slices.Clone(avoid)}
	}
	return ts.backlogs[key]
}

// pushLocked adds a message to the end of b. o.mu is held.
func (p *pool) pushLocked(b *backlog, m dueMessage) { p.insertLocked(b, len(b.messages), m) }

// putBackLocked returns a message that a busy member has rejected to its position. o.mu is held.
func (p *pool) putBackLocked(b *backlog, m dueMessage) {
	at := 0
	for at < len(b.messages) && b.messages[at].seq < m.seq {
		at++
	}
	p.insertLocked(b, at, m)
}

func (p *pool) insertLocked(b *backlog, at int, m dueMessage) {
	b.messages = slices.Insert(b.messages, at, m)
	b.bytes += m.size
	p.due++
	p.offerLocked(b)
}

// offerLocked tells the feed of b how many of its messages may be sent now. It opens and closes that feed, and forgets
// a backlog that is empty. o.mu is held.
func (p *pool) offerLocked(b *backlog) {
	ts := b.topicState
	due := len(b.messages)
	if ts.backoffTimer != nil || ts.unrecorded > 0 || p.ended {
		due = 0
	} else if ts.rejections > maxProbes {
		due = min(due, maxProbes-ts.tasks)
	}
	if b.key.suspect {
		due = min(due, p.suspectsAllowedLocked())
	}
	allowed := min(due, p.o.cfg.maxTasks-p.tasks)
	if b.supply == nil && (p.feeds == maxFeeds || b.blocked) {
		allowed = 0
	}
	if allowed > 0 {
		p.openFeedLocked(b)
		b.supply.offered += b.supply.feed.Offer(allowed-b.supply.offered, b.bytes/len(b.messages))
		return
	}
	p.closeFeedLocked(b)
	if due > 0 && !b.blocked {
		b.blocked = true
		p.blocked = append(p.blocked, b)
	}
	if len(b.messages) == 0 && ts.backlogs[b.key] == b {
		delete(ts.backlogs, b.key)
	}
}

func (p *pool) openFeedLocked(b *backlog) {
	if b.supply != nil {
		return
	}
	s := new(openFeed)
	s.feed = p.o.groups.Feed(unicast.FeedConfig{
		Group: p.q.node, Topic: b.topicState.topic, Reserved: protocol.TopicOutboxJob, Avoid: p.avoidedByLocked(b), Stored: true, NotAhead: b.key.crashSensitive,
		Pull: func(claim *unicast.Claim) { p.pull(b, s, claim) },
	})
	b.supply = s
	p.feeds++
}

func (p *pool) closeFeedLocked(b *backlog) {
	if b.supply != nil {
		b.supply.feed.Close()
		b.supply = nil
		p.feeds--
	}
}

// refreshLocked offers the messages of ts anew after a change, and forgets a topicState that has none. Then it gives the
// tasks and feeds that are free to the blocked backlogs. o.mu is held.
func (p *pool) refreshLocked(ts *topicState) {
	for _, b := range ts.backlogs {
		p.offerLocked(b)
	}
	if len(ts.backlogs)+ts.tasks+ts.retries == 0 && ts.backoffTimer == nil && p.topics[ts.topicKey] == ts {
		delete(p.topics, ts.topicKey)
	}
	for len(p.blocked) > 0 && p.tasks < p.o.cfg.maxTasks && p.feeds < maxFeeds {
		b := p.blocked[0]
		p.blocked = p.blocked[1:]
		b.blocked = false
		p.offerLocked(b)
	}
}

// pull gives the oldest message of b to a member that has reserved a slot. It is chosen only now, so that
// messages start in their order, whichever member is free first.
func (p *pool) pull(b *backlog, s *openFeed, claim *unicast.Claim) {
	o := p.o
	o.mu.Lock()
	var t *task
	s.offered--
	if !p.ended && p.tasks < o.cfg.maxTasks && (!b.key.suspect || p.admitSuspectLocked(claim.Member())) {
		t = p.bindOldestLocked(b)
	}
	p.refreshLocked(b.topicState)
	if t == nil {
		o.mu.Unlock()
		return
	}
	member := claim.Member() // under the lock, so that the member gets the order of the backlog
	endIsolation := t.beginIsolationLocked(member)
	o.tasks.Add(1) // the pool's own goroutine still counts, so Close has not finished waiting
	o.mu.Unlock()
	defer o.tasks.Done()

	finish := t.send(claim)
	o.tasks.Go(func() { // not in the mailbox's goroutine, since the mailbox may close first
		await.GrowStack()
		finish()
		t.end()
		endIsolation()
	})
}

// bindOldestLocked returns a task for the first message of b that is still in its queue, or nil. o.mu is held.
func (p *pool) bindOldestLocked(b *backlog) *task {
	for len(b.messages) > 0 {
		m := b.messages[0]
		b.messages = b.messages[1:]
		b.bytes -= m.size
		p.due--
		switch {
		case p.bound[m.seq] != nil:
		case p.gone[m.seq]:
			delete(p.gone, m.seq)
			p.forgetRetryLocked(m.seq)
		default:
			t := p.newTaskLocked(m, b.topicState)
			if r := p.retries[m.seq]; r != nil {
				r.stop()
				t.avoid = r.avoid
			}
			return t
		}
	}
	return nil
}

// noteGoneLocked spares a message that has left the queue of its group a slot and a commit. If the note is
// missing, its task finds that out. o.mu is held.
func (o *Outbox) noteGoneLocked(id ID) {
	q := o.queues[id.Node]
	if q == nil || q.pool == nil || q.pool.bound[id.Seq] != nil {
		return
	}
	p := q.pool
	if p.gone == nil || len(p.gone) > 2*p.due { // most were in no backlog
		p.gone = make(map[uint64]bool)
	}
	p.gone[id.Seq] = true
}

// whyWaitingLocked returns what keeps the new messages of topic from being sent, or "" if members are merely busy
// or there are none. o.mu is held.
func (p *pool) whyWaitingLocked(topic string) string {
	ts := p.topics[topicKey{topic: topic}]
	if ts == nil {
		return ""
	}
	for key, b := range ts.backlogs {
		if key.avoid != "" || b.supply == nil || len(p.members) == 0 {
			continue
		}
		if why := b.supply.feed.Why(); !errors.Is(why, unicast.ErrBusy) {
			return why.Error()
		}
	}
	return ts.problem
}
