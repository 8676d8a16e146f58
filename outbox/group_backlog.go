package outbox

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

const (
	maxFeeds = 1024 // backlogs per group that can wait for a member concurrently; others are queued
	// maxProbes is the number of consecutive deferrals after which a whole topic backs off. It also limits the topic's
	// concurrent attempts while the deferrals continue.
	maxProbes    = 16
	awaitedTasks = 16 // tasks beyond maxTasks that only awaited messages can use
)

// A topicState holds the backlogs and the backoff of one topic in a pool. Each topic has one topicState for new
// messages and one for retries, so that failing messages do not block new ones. Outbox.mu guards it.
type topicState struct {
	topicKey
	backlogs   map[backlogKey]*backlog
	retries    int // number of entries in pool.retries for this topicState
	tasks      int
	unrecorded int    // tasks whose results cannot be written to disk
	problem    string // why this node could not send a message

	deferredAt    time.Time   // when the members last deferred a message
	rejections    int         // number of consecutive deferrals
	rejectedSince time.Time   // time of the first of those deferrals
	backoffTimer  *time.Timer // non-nil while the whole topic is backing off
	backoff       await.Backoff

	lastBatch chan struct{} // closed when the latest batch has been sent; nil before the first
}

type topicKey struct {
	topic   string
	isRetry bool
}

// A backlogKey holds the routing constraints that the messages of one backlog share.
type backlogKey struct {
	avoid          string // sorted names of the members to avoid
	crashSensitive bool
	suspect        bool // the messages must run in isolation; see crashState
	awaited        bool // see promoteAwaited
}

// A backlog lists a topic's messages that are ready to send and have the same routing constraints. It offers them to
// the Messenger through a wiring.Feed. Outbox.mu guards it.
type backlog struct {
	key        backlogKey
	topicState *topicState
	avoid      []string
	messages   []dueMessage // in sending order; some may no longer be queued
	bytes      int
	supply     *openFeed // nil if no message is on offer
	blocked    bool      // the backlog is in pool.blocked, waiting for task or feed capacity
}

type dueMessage struct {
	seq, jobID     uint64
	size           int
	crashSensitive bool
	crashes        crashState
	result         bool // a caller may be waiting for the result
	awaited        bool // see promoteAwaited
}

type openFeed struct {
	feed    wiring.Feed
	offered int // messages offered to the feed and not yet pulled
}

// o.mu is held.
func (p *pool) topicStateLocked(key topicKey) *topicState {
	if p.topics[key] == nil {
		p.topics[key] = &topicState{topicKey: key, backlogs: make(map[backlogKey]*backlog), backoff: notNowBackoff}
	}
	return p.topics[key]
}

func (ts *topicState) backlogOf(m dueMessage, avoid []string) *backlog {
	avoid = slices.Clone(avoid)
	slices.Sort(avoid)
	key := backlogKey{strings.Join(avoid, " "), m.crashSensitive, m.crashes.needsIsolation(), m.awaited}
	if ts.backlogs[key] == nil {
		ts.backlogs[key] = &backlog{key: key, topicState: ts, avoid: avoid}
	}
	return ts.backlogs[key]
}

// o.mu is held.
func (p *pool) pushLocked(b *backlog, m dueMessage) {
	p.insertLocked(b, len(b.messages), m)
	p.offerLocked(b)
}

// putBackLocked returns a message to its original position in b, after a busy member has rejected it. o.mu is held.
func (p *pool) putBackLocked(b *backlog, m dueMessage) {
	at := 0
	for at < len(b.messages) && b.messages[at].seq < m.seq {
		at++
	}
	p.insertLocked(b, at, m)
	p.offerLocked(b)
}

func (p *pool) insertLocked(b *backlog, at int, m dueMessage) {
	b.messages = slices.Insert(b.messages, at, m)
	b.bytes += m.size
	p.due++
}

// offerLocked tells the feed of b how many messages may be sent now. o.mu is held.
func (p *pool) offerLocked(b *backlog) {
	ts := b.topicState
	due := len(b.messages)
	if ts.backoffTimer != nil || ts.unrecorded > 0 && !b.key.awaited || p.ended {
		due = 0
	} else if ts.rejections > maxProbes {
		due = min(due, maxProbes-ts.tasks)
	}
	if b.key.suspect {
		due = min(due, p.suspectsAllowedLocked())
	}
	allowed := min(due, p.freeTasksLocked(b))
	if b.supply == nil && (p.feeds == maxFeeds || b.blocked && !b.key.awaited) {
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

func (p *pool) freeTasksLocked(b *backlog) int {
	if b.key.awaited {
		return p.o.cfg.maxTasks + awaitedTasks - p.tasks
	}
	return p.o.cfg.maxTasks - p.tasks
}

// promoteAwaited moves the messages that callers are waiting for to backlogs that unrecorded results do not block.
// Such a caller may read no other result until it has this one. The backlogs are searched at most once per
// recordInterval.
func (p *pool) promoteAwaited() {
	p.o.mu.Lock()
	defer p.o.mu.Unlock()
	if len(p.o.watched) == 0 || time.Since(p.promotedAt) < recordInterval {
		return
	}
	p.promotedAt = time.Now()
	for _, ts := range p.topics {
		for _, b := range ts.backlogs {
			if b.key.awaited {
				continue
			}
			var awaited []dueMessage
			b.messages = slices.DeleteFunc(b.messages, func(m dueMessage) bool {
				if m.awaited = p.o.watched[ID{p.q.node, m.jobID}] != nil; m.awaited {
					awaited = append(awaited, m)
				}
				return m.awaited
			})
			for _, m := range awaited {
				b.bytes -= m.size
				p.due--
				p.pushLocked(ts.backlogOf(m, b.avoid), m)
			}
			p.offerLocked(b)
		}
	}
}

func feedConfig(group, topic string, pull func(take func() []wiring.Claim)) wiring.FeedConfig {
	return wiring.FeedConfig{Group: group, Topic: topic, Reserved: protocol.TopicOutboxJob, PullStored: pull}
}

func (p *pool) openFeedLocked(b *backlog) {
	if b.supply != nil {
		return
	}
	s := new(openFeed)
	cfg := feedConfig(p.q.node, b.topicState.topic, func(take func() []wiring.Claim) { p.pull(b, s, take) })
	cfg.Avoid, cfg.NotAhead = p.avoidedByLocked(b), b.key.crashSensitive
	s.feed = p.o.mail.Feed(cfg)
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

// refreshLocked updates the offers of ts after a change, and deletes ts if it is unused. It then gives any free task
// and feed capacity to the blocked backlogs. o.mu is held.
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

// o.mu is held.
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

// noteGoneLocked records that a message has left its group's queue, so that no slot or commit is wasted on it. This is
// only an optimization, because the message's task also checks. o.mu is held.
func (o *Outbox) noteGoneLocked(id ID) {
	q := o.queues[id.Node]
	if q == nil || q.pool == nil || q.pool.bound[id.Seq] != nil {
		return
	}
	p := q.pool
	if p.gone == nil || len(p.gone) > 2*p.due { // discard stale entries, for messages that were in no backlog
		p.gone = make(map[uint64]bool)
	}
	p.gone[id.Seq] = true
}

// whyWaitingLocked explains why the new messages of topic are not being sent. It returns "" if the members are merely
// busy or there are none. o.mu is held.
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
