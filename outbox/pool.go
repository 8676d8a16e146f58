package outbox

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast"
)

const (
	maxTasks  = 1024 // messages of one group that are at members, in line for one, or backing off
	laneWidth = 16   // messages of one topic that wait for a member at once
	scanPage  = 1024 // records read in one transaction
)

// groupSender is a Sender that finds a free member of a group; *unicast.Messenger is one.
type groupSender interface {
	Dispatch(ctx context.Context, job unicast.Job, options ...unicast.CallOption) (reply []byte, member string, err error)
}

// groupDirectory is a Directory that knows groups; *cluster.Node is one.
type groupDirectory interface {
	GroupMembers(group string) ([]string, error)
	GroupsChanged() <-chan struct{}
}

// groups is what delivery to groups needs beyond Sender and Directory.
type groups struct {
	groupSender
	groupDirectory
}

// groupsOf returns nil if s or d does not support groups.
func groupsOf(s Sender, d Directory) *groups {
	sender, dispatches := s.(groupSender)
	directory, lists := d.(groupDirectory)
	if !dispatches || !lists {
		return nil
	}
	return &groups{sender, directory}
}

// members returns the live members of group.
func (g *groups) members(group string) []string {
	if g == nil {
		return nil
	}
	names, _ := g.GroupMembers(group) // after an error none, or those fetched so far
	return names
}

// pool delivers the queue of a group while it has messages. Each topic has a lane, so that
// one whose handlers are busy or missing does not hold up the others. Outbox.mu guards the
// lanes and tasks.
type pool struct {
	o   *Outbox
	q   *queue
	ctx context.Context // ends when the queue is empty or delivery stops

	scanned uint64 // the messages up to this one are in a lane or have a task
	backlog int    // messages in all lanes
	lanes   map[string]*lane
	ready   []*lane // that can use another task, in the order of their turns
	tasks   int
	bound   map[uint64]*task // by the number of their message
}

// lane has the messages of one topic.
type lane struct {
	topic   string
	backlog []uint64 // without a task, oldest first; some may have left the queue
	tasks   []*task
	ready   bool
	resting bool // it backs off as a whole, and gets no task
	rest    await.Backoff
	problem string // why the members last rejected a message
}

// deliverToGroup runs a pool until q is empty or delivery stops.
func (o *Outbox) deliverToGroup(q *queue) {
	ctx, cancel := context.WithCancel(o.delivering)
	defer cancel()
	p := &pool{o: o, q: q, ctx: ctx, lanes: make(map[string]*lane), bound: make(map[uint64]*task)}
	o.mu.Lock()
	q.pool = p
	o.mu.Unlock()
	changed := o.groups.GroupsChanged()
	present := len(o.groups.members(q.node)) > 0
	for o.goesOn(q) {
		var retry <-chan time.Time
		if err := p.scan(); err != nil {
			o.quiet.Error("the queue of a group cannot be read", slog.String("group", q.node), slog.Any("err", err))
			retry = time.After(whileSilent.Max)
		}
		if present {
			p.startTasks()
		}
		select {
		case <-changed:
			changed = o.groups.GroupsChanged()
			present = len(o.groups.members(q.node)) > 0
		case <-q.wake:
		case <-retry:
		case <-ctx.Done():
		}
	}
}

// scan sorts a page of new messages into lanes, and resumes those that a member had before Open.
func (p *pool) scan() error {
	o := p.o
	o.mu.Lock()
	if uint64(p.backlog) > 2*p.q.state.count+scanPage { // most were removed or have expired
		for _, l := range p.lanes {
			l.backlog, l.ready = nil, false
			p.review(l)
		}
		p.scanned, p.backlog, p.ready = 0, 0, nil
	}
	last := p.q.state.next - 1 // later records may be readable before they are synced
	o.mu.Unlock()
	if p.scanned == last {
		return nil
	}
	return o.store.view(func(tx *bbolt.Tx) error {
		n := 0
		for s := range records(tx, p.q.node, seqKey(p.scanned+1)) {
			id := s.ID
			if id.Seq > last {
				break
			}
			if n++; n > scanPage {
				signal(p.q.wake)
				return nil
			}
			r, _ := s.decode() // its task sets a damaged one aside
			p.add(id.Seq, &r, readAssignment(tx, id))
			p.scanned = id.Seq
		}
		p.scanned = last
		return nil
	})
}

func (p *pool) add(seq uint64, r *record, a assignment) {
	p.o.mu.Lock()
	defer p.o.mu.Unlock()
	if p.bound[seq] != nil {
		return
	}
	l := p.lanes[r.topic]
	if l == nil {
		l = &lane{rest: whileNotNow, topic: r.topic}
		p.lanes[r.topic] = l
	}
	if a.member == "" {
		l.backlog = append(l.backlog, seq)
		p.backlog++
		p.review(l)
		return
	}
	p.bound[seq] = &task{seq: seq, at: newAttempt(seq, r, a)}
	p.start(p.bound[seq], l)
}

// crowded reports whether the remaining tasks are kept for topics that make progress. o.mu is held.
func (p *pool) crowded() bool { return p.tasks > p.o.cfg.maxTasks/2 }

// needsTask reports whether l gets another task. o.mu is held.
func (p *pool) needsTask(l *lane) bool {
	if l.resting || p.crowded() && l.count(func(t *task) bool { return t.failed }) >= laneWidth {
		return false
	}
	return len(l.backlog) > l.count(func(t *task) bool { return t.seq == 0 }) &&
		l.count(func(t *task) bool { return t.waiting }) < laneWidth
}

func (l *lane) count(chosen func(*task) bool) (n int) {
	for _, t := range l.tasks {
		if chosen(t) {
			n++
		}
	}
	return n
}

// review lists l as ready, or forgets it, after a change. o.mu is held.
func (p *pool) review(l *lane) {
	switch {
	case len(l.tasks) == 0 && len(l.backlog) == 0 && !l.resting:
		delete(p.lanes, l.topic)
	case p.needsTask(l) && !l.ready:
		l.ready, p.ready = true, append(p.ready, l)
		signal(p.q.wake)
	}
}

// startTasks gives the ready lanes a task each, in turn.
func (p *pool) startTasks() {
	p.o.mu.Lock()
	defer p.o.mu.Unlock()
	for len(p.ready) > 0 && p.tasks < p.o.cfg.maxTasks {
		l := p.ready[0]
		if l.ready, p.ready = false, p.ready[1:]; p.needsTask(l) {
			p.start(&task{waiting: true}, l)
			p.review(l)
		}
	}
}

// start runs t in l. o.mu is held.
func (p *pool) start(t *task, l *lane) {
	t.pool, t.lane, t.wake = p, l, make(chan struct{}, 1)
	p.tasks++
	l.tasks = append(l.tasks, t)
	p.o.crew.Go(func() {
		t.run()
		p.o.mu.Lock()
		defer p.o.mu.Unlock()
		delete(p.bound, t.seq)
		p.tasks--
		l.tasks = slices.DeleteFunc(l.tasks, func(other *task) bool { return other == t })
		p.review(l)
		signal(p.q.wake)
	})
}

// setWaiting says whether t counts towards the width of its lane.
func (t *task) setWaiting(waiting bool) {
	t.o.mu.Lock()
	defer t.o.mu.Unlock()
	t.waiting = waiting
	t.review(t.lane)
}

// setFailed counts t among the failed tasks of its lane until it ends.
func (t *task) setFailed() {
	t.o.mu.Lock()
	defer t.o.mu.Unlock()
	t.failed = true
}

// giveWay reports whether t must end instead of backing off, because the pool is crowded. Its rejected
// message then returns to the backlog, and the lane backs off, which takes no task.
func (t *task) giveWay() bool {
	p, l := t.pool, t.lane
	p.o.mu.Lock()
	defer p.o.mu.Unlock()
	if !p.crowded() {
		return false
	}
	if t.seq != 0 {
		i, _ := slices.BinarySearch(l.backlog, t.seq)
		l.backlog = slices.Insert(l.backlog, i, t.seq)
		p.backlog++
		delete(p.bound, t.seq)
		t.seq = 0
	}
	if !l.resting {
		l.resting = true
		time.AfterFunc(l.rest.Next(), func() {
			p.o.mu.Lock()
			defer p.o.mu.Unlock()
			l.resting = false
			p.review(l)
		})
	}
	return true
}

// bind gives t the oldest message of its lane. That happens only when a member has a slot for
// it, so that messages start in their order, whichever task is served first.
func (t *task) bind() error {
	return t.o.store.view(func(tx *bbolt.Tx) error {
		t.o.mu.Lock()
		defer t.o.mu.Unlock()
		for l := t.lane; t.seq == 0 && len(l.backlog) > 0; l.backlog = l.backlog[1:] {
			// A message that is newer than tx is not in it. One that gave way during a scan may be listed twice.
			if seq := l.backlog[0]; t.bound[seq] == nil && (queued(tx, ID{t.q.node, seq}).value != nil || !storedBefore(tx, ID{t.q.node, seq})) {
				t.seq, t.bound[seq] = seq, t
			}
			t.backlog--
		}
		return nil
	})
}

// storedBefore reports whether the message was put before tx began.
func storedBefore(tx *bbolt.Tx, id ID) bool {
	st, _ := decodeState(id.Node, tx.Bucket(bucketReceivers).Get([]byte(id.Node)))
	return id.Seq < st.next
}

// taskOf returns the task that delivers a message, or nil. o.mu is held.
func (o *Outbox) taskOf(id ID) *task {
	if q := o.queues[id.Node]; q != nil && q.pool != nil {
		return q.pool.bound[id.Seq]
	}
	return nil
}

// wakeTask ends the back-off of a message. o.mu is held.
func (o *Outbox) wakeTask(id ID) {
	if t := o.taskOf(id); t != nil {
		signal(t.wake)
	}
}

// addAcks notes that member may forget its receipts for these messages. The next jobs for it
// say so. An acknowledgement that is dropped only leaves a receipt to be evicted there.
func (o *Outbox) addAcks(member string, ids ...[16]byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, online := o.online[member]; online && len(o.acks[member]) < maxTasks {
		o.acks[member] = append(o.acks[member], ids...)
	}
}

// takeAcks removes and returns up to n acknowledgements for member.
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
