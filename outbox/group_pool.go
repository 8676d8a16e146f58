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
	maxTasks  = 1024 // messages of one group that are at members or in line for one
	laneWidth = 16   // messages of one lane that wait for a member at once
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

// pool delivers the queue of a group while it has messages. Each topic has a lane for new
// messages and one for retries, so that neither busy or missing handlers nor failing messages hold
// up the others. Outbox.mu guards the lanes and tasks.
type pool struct {
	o   *Outbox
	q   *queue
	ctx context.Context // ends when the queue is empty or delivery stops

	scanned uint64 // the messages up to this one are in a lane or have a task
	backlog int    // messages in all lanes
	lanes   map[laneKey]*lane
	ready   []*lane // that can use another task, in the order of their turns
	tasks   int
	bound   map[uint64]*task  // by the number of their message
	retries map[uint64]*retry // likewise
}

type laneKey struct {
	topic   string
	isRetry bool
}

// lane has the new messages of one topic, or those that are due another attempt.
type lane struct {
	laneKey
	backlog []uint64 // without a task, in the order of their turns; some may have left the queue
	retries int      // entries of pool.retries that belong to it
	tasks   []*task
	ready   bool
	problem string // why the members last rejected a message

	putOffAt   time.Time   // when all members last rejected a message
	rejections int         // in a row
	resting    *time.Timer // not nil: it backs off as a whole, and gets no task
	pause      await.Backoff
}

// deliverToGroup runs a pool until q is empty or delivery stops.
func (o *Outbox) deliverToGroup(q *queue) {
	ctx, cancel := context.WithCancel(o.delivering)
	p := &pool{o: o, q: q, ctx: ctx, lanes: make(map[laneKey]*lane), bound: make(map[uint64]*task), retries: make(map[uint64]*retry)}
	defer p.stopTimers()
	defer cancel()
	o.mu.Lock()
	q.pool = p
	o.mu.Unlock()
	changed := o.groups.GroupsChanged()
	members := o.groups.members(q.node)
	for o.goesOn(q) {
		var retry <-chan time.Time
		if err := p.scan(); err != nil {
			o.quiet.Error("the queue of a group cannot be read", slog.String("group", q.node), slog.Any("err", err))
			retry = time.After(whileSilent.Max)
		}
		if len(members) > 0 {
			p.startTasks()
		}
		select {
		case <-changed:
			changed = o.groups.GroupsChanged()
			members = p.followMembers(members)
		case <-q.wake:
		case <-retry:
		case <-ctx.Done():
		}
	}
}

// followMembers returns the members. If one of them is new, the messages that were put off are retried.
func (p *pool) followMembers(known []string) []string {
	members := p.o.groups.members(p.q.node)
	if slices.ContainsFunc(members, func(name string) bool { return !slices.Contains(known, name) }) {
		p.o.mu.Lock()
		defer p.o.mu.Unlock()
		p.resume(nil)
	}
	return members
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
	switch known := p.retries[seq]; {
	case p.bound[seq] != nil, known != nil && known.timer != nil:
	case a.member != "":
		p.bound[seq] = &task{seq: seq, at: newAttempt(seq, r, a), since: time.Now(), resumed: true}
		p.start(p.bound[seq], p.lane(laneKey{r.topic, false}))
	case a.text != "":
		p.push(p.retryOf(seq, r.topic).lane, seq)
	default:
		p.push(p.lane(laneKey{r.topic, false}), seq)
	}
}

// lane returns the lane for key, which it adds if need be. o.mu is held.
func (p *pool) lane(key laneKey) *lane {
	if p.lanes[key] == nil {
		p.lanes[key] = &lane{laneKey: key, pause: whileNotNow}
	}
	return p.lanes[key]
}

// push adds a message to the backlog of l. o.mu is held.
func (p *pool) push(l *lane, seq uint64) {
	l.backlog = append(l.backlog, seq)
	p.backlog++
	p.review(l)
}

// needsTask reports whether l gets another task. o.mu is held.
func (p *pool) needsTask(l *lane) bool {
	if l.resting != nil {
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
	case len(l.tasks) == 0 && len(l.backlog) == 0 && l.retries == 0 && l.resting == nil:
		if p.lanes[l.laneKey] == l {
			delete(p.lanes, l.laneKey)
		}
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
		switch {
		case !t.again || p.ctx.Err() != nil:
		case t.seq == 0:
			p.rest(l)
		default:
			p.postpone(t)
		}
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

// bind gives t the oldest message of its lane. That happens only when a member has a slot for
// it, so that messages start in their order, whichever task is served first. A retry is bound at
// once, since it has members to avoid.
func (t *task) bind() error {
	return t.o.store.view(func(tx *bbolt.Tx) error {
		t.o.mu.Lock()
		defer t.o.mu.Unlock()
		for l := t.lane; t.seq == 0 && len(l.backlog) > 0; l.backlog = l.backlog[1:] {
			// A message that is newer than tx is not in it.
			if seq := l.backlog[0]; t.bound[seq] == nil && (queued(tx, ID{t.q.node, seq}).value != nil || !storedBefore(tx, ID{t.q.node, seq})) {
				t.seq, t.bound[seq] = seq, t
				if r := t.retries[seq]; r != nil {
					r.stop()
					t.avoid = r.avoid
				}
			} else if t.bound[seq] == nil {
				t.forgetRetry(seq)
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
