package outbox

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

const (
	maxTasks = 1024 // messages in flight per group
	scanPage = 1024 // records read in one transaction
)

func (o *Outbox) members(group string) []string {
	names, _ := o.cluster.GroupMembers(group) // on error, names holds the members fetched so far, if any
	return names
}

// answerTime returns the timeout for a request that member should answer immediately. It includes three round trips
// for a new connection.
func (o *Outbox) answerTime(member string) time.Duration {
	return delivery.AskTime + 4*o.mail.RoundTrip(member)
}

// A pool schedules the messages of one group. It scans the queue into backlogs by topic, so that a busy or missing
// handler does not block other topics. When a member has a free slot, the Messenger pulls a message from a backlog,
// and a task delivers it. Outbox.mu guards the pool and all of its parts.
type pool struct {
	o   *Outbox
	q   *queue
	ctx context.Context // cancelled when the queue is empty or delivery stops

	ended     bool
	members   []string
	scanned   uint64 // every message up to this sequence number is in a backlog, or has a task or a retry
	due       int    // messages in all backlogs
	topics    map[topicKey]*topicState
	blocked   []*backlog // FIFO of backlogs that are waiting for task or feed capacity
	grown     []*backlog // backlogs that the current scan has extended, in the order of their messages
	feeds     int
	tasks     int
	bound     map[uint64]*task  // by sequence number
	retries   map[uint64]*retry // by sequence number
	gone      map[uint64]bool   // messages that have left the queue but may still be in a backlog
	isolation isolation

	serverRejectedAt time.Time // see countsAsFailure
	promotedAt       time.Time // see promoteAwaited
}

func (o *Outbox) deliverToGroup(q *queue) {
	ctx, cancel := context.WithCancel(o.delivering)
	p := &pool{o: o, q: q, ctx: ctx, topics: make(map[topicKey]*topicState), bound: make(map[uint64]*task), retries: make(map[uint64]*retry)}
	defer p.end()
	defer cancel()
	o.mu.Lock()
	q.pool = p
	o.mu.Unlock()
	changed := o.cluster.GroupsChanged()
	members := p.updateMembers(nil)
	var review <-chan time.Time
	for o.shouldContinue(q) {
		var retry <-chan time.Time
		if err := p.scan(); err != nil && !o.isDeposed(err) {
			o.quiet.Error("the queue of a group cannot be read", slog.String("group", q.node), slog.Any("err", err))
			retry = time.After(noReplyBackoff.Max)
		}
		if review == nil && o.hasUnsent() {
			review = time.After(unsentTime)
		}
		select {
		case <-review:
			review = nil
			p.unassignOverdue()
		case <-changed:
			changed = o.cluster.GroupsChanged()
			members = p.updateMembers(members)
		case <-q.wake:
		case <-retry:
		case <-ctx.Done():
		}
	}
}

func (p *pool) end() {
	p.o.mu.Lock()
	defer p.o.mu.Unlock()
	p.ended = true
	for _, r := range p.retries {
		r.stop()
	}
	for _, ts := range p.topics {
		p.unpauseTopicLocked(ts)
		p.refreshLocked(ts)
	}
}

func (p *pool) updateMembers(known []string) []string {
	members := p.o.members(p.q.node)
	p.o.mu.Lock()
	defer p.o.mu.Unlock()
	p.members = members
	p.reofferSuspectsLocked()
	if slices.ContainsFunc(members, func(name string) bool { return !slices.Contains(known, name) }) {
		p.resumeLocked(nil)
	}
	return members
}

// scan reads a page of new messages into backlogs, and resumes the attempts that were in flight before Open.
func (p *pool) scan() error {
	o := p.o
	defer p.offerScanned()
	o.mu.Lock()
	if uint64(p.due) > 2*p.q.state.count+scanPage { // most messages in the backlogs were removed or have expired
		p.startOverLocked()
	}
	last := p.q.state.next - 1 // later records may be readable before they are synced
	for u := o.unsent[ID{p.q.node, p.scanned + 1}]; u != nil; u = o.unsent[ID{p.q.node, p.scanned + 1}] {
		p.addLocked(p.scanned+1, &u.message, u.size, assignment{})
	}
	o.mu.Unlock()
	if p.scanned == last {
		return nil
	}
	return o.view(func(tx kv.Tx) error {
		n := 0
		for s := range records(tx, p.q.node, store.SeqKey(p.scanned+1)) {
			if s.Seq > last {
				break
			}
			if n == scanPage {
				await.Signal(p.q.wake)
				return nil
			}
			n++
			r, _ := s.decode() // a damaged record is dead-lettered by its task
			a := readAssignment(tx, s.ID)
			o.mu.Lock()
			if o.unsent[s.ID] != nil {
				a = assignment{}
			}
			p.addLocked(s.Seq, &r, len(s.value), a)
			o.mu.Unlock()
		}
		p.scanned = last
		return nil
	})
}

// offerScanned offers the messages of a scan all at once, so that they can share a ticket and a batch.
func (p *pool) offerScanned() {
	p.o.mu.Lock()
	defer p.o.mu.Unlock()
	for _, b := range p.grown {
		p.offerLocked(b)
	}
	p.grown = nil
}

// startOverLocked empties all backlogs, so that the following scans refill them with the remaining messages. o.mu is
// held.
func (p *pool) startOverLocked() {
	for _, ts := range p.topics {
		for _, b := range ts.backlogs {
			b.messages, b.bytes = nil, 0
		}
	}
	p.scanned, p.due, p.gone = 0, 0, nil
	for _, ts := range p.topics {
		p.refreshLocked(ts)
	}
}

// addLocked adds a scanned message to the pool. size is that of its encoded record. o.mu is held.
func (p *pool) addLocked(seq uint64, r *record, size int, a assignment) {
	p.scanned = seq
	m := dueMessage{
		seq: seq, jobID: cmp.Or(r.jobID, seq), size: size, result: r.result,
		crashSensitive: p.o.isCrashSensitive(r, a), crashes: a.crashes,
	}
	known := p.retries[m.seq]
	if p.bound[m.seq] != nil || known != nil && known.timer != nil {
		return // already being processed; seen again after startOverLocked
	}
	p.isolation.track(m)
	switch {
	case a.member != "": // resume an attempt that was in flight; only its member knows the outcome
		t := p.newTaskLocked(m, p.topicStateLocked(topicKey{r.topic, false}))
		t.at, t.since, t.resumed = newAttempt(m.seq, r, a), time.Now(), true
		t.endIsolation = t.beginIsolationLocked(a.member)
		t.conclude(wirefmt.OutboxResult{State: wirefmt.AttemptPending})
	case known == nil && a.retryAt != 0 && a.retryAt > p.o.clock.now(): // a previous leader started the backoff
		p.backOffLocked(p.retryOfLocked(m, r.topic), a.retryAt.sub(p.o.clock.now()))
	case a.text != "": // the message has had an attempt
		retry := p.retryOfLocked(m, r.topic)
		if known == nil && a.failures+a.freeStarts > 0 {
			retry.backoffEnd = time.Now() // the actual time was not stored
		}
		p.pushLocked(retry.topicState.backlogOf(m, retry.avoid), m)
	default:
		b := p.topicStateLocked(topicKey{r.topic, false}).backlogOf(m, nil)
		p.insertLocked(b, len(b.messages), m)
		if n := len(p.grown); n == 0 || p.grown[n-1] != b {
			p.grown = append(p.grown, b)
		}
	}
}

// o.mu is held.
func (o *Outbox) taskOfLocked(id ID) *task {
	if q := o.queues[id.Node]; q != nil && q.pool != nil {
		return q.pool.bound[id.Seq]
	}
	return nil
}

// addAcks records that member may discard its receipts for these messages. The acknowledgments are piggybacked on the
// next jobs for that member. Dropping one is harmless, because the member eventually evicts the receipt.
func (o *Outbox) addAcks(member string, ids ...[16]byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	_, online := o.online[member]
	if online && len(o.acks[member]) < maxTasks {
		o.acks[member] = append(o.acks[member], ids...)
	}
}

func (o *Outbox) takeAcks(member string, n int) [][16]byte {
	o.mu.Lock()
	defer o.mu.Unlock()
	all := o.acks[member]
	if len(all) <= n {
		delete(o.acks, member)
		return all
	}
	o.acks[member] = all[n:]
	return slices.Clone(all[:n])
}
