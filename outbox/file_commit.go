package outbox

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"runtime"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/outbox/internal/kv"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

const (
	// maxCommitDelay limits store.CommitDelay, and therefore how much it can delay the start of a job.
	maxCommitDelay = 3 * time.Millisecond

	// maxRideDelay is how long an op waits for a commit that is needed anyway.
	maxRideDelay = 100 * time.Millisecond
)

// patience determines how long an op may be delayed, so that it can share a commit.
type patience uint8

const (
	urgent  patience = iota
	canWait          // see store.CommitDelay
	canRide          // up to maxRideDelay, but only while nobody observes the Outbox; see Outbox.hurryLocked
)

// An op is one queued change to the file. Any goroutine may submit an op. The committing goroutine
// (Outbox.commitLoop) applies all waiting ops in one transaction, so that they share a disk sync.
type op struct {
	store.Completion
	size int64  // bytes of quota reserved for the op
	node string // the receiver whose quota is reserved
	// extraSize is the number of bytes that the op adds outside the quota, or 1 if that is unknown. If it is nonzero
	// and the disk is full, the op fails and the other ops are committed without it.
	extraSize int64
	apply     func(c *change) error // must not change anything if it returns an error

	// then, if set, gets the op's result instead of a waiting goroutine. It runs on the committing goroutine, with no
	// lock held, and must not block.
	then func(error)

	patience    patience
	outgrowsJob bool // the op stores a result that is larger than the job plus jobGrowth
}

// A change is a write transaction in progress, and its methods implement all modifications of the file. It works on
// copies of the receivers' states and of the totals. The copies replace the Outbox's values only if the commit
// succeeds.
type change struct {
	o  *Outbox
	tx kv.Tx
	totals
	inPlace bool              // write tombstones instead of deleting or moving records
	states  map[string]*state // a nil value deletes the receiver
	after   []func()          // run after the commit, with o.mu held
	logs    []func()          // run after the commit, with no lock held

	ended       []ID // IDs of the jobs that this change finishes
	foundDamage bool
	isDurable   bool // the commit has succeeded without doubt

	favorites map[groupTopic]*favorite // see assignAhead

	// These are deltas to the Outbox fields of the same names.
	unqueued unqueuedCounts
	shares   shares
}

// totals holds statistics for the whole file. Only the committing goroutine changes them.
type totals struct {
	used     int64   // size of all queued and delayed messages
	pending  uint64  // number of queued messages
	dead     uint64  // number of dead letters, including damaged ones
	deadSize int64   // size of the dead letters in the file; see countDeadBytes
	expiry   instant // earliest TTL expiry, or 0

	keys      int
	keysSize  int64   // see keyCost
	keyExpiry instant // earliest expiry of an idempotency key

	delayed      uint64
	due          int64 // earliest record.begin of a delayed job, or 0
	results      uint64
	unread       uint64 // number of results that have not been read
	resultsSize  int64
	unreadSize   int64   // the part of resultsSize that must not be evicted
	oldestResult instant // 0 if there are no results

	tombstones int
	fileSize   int64 // file size up to the highest page ever used
}

func (o *Outbox) newChange(tx kv.Tx) *change {
	return &change{o: o, tx: tx, totals: o.totals, inPlace: o.tombstones > 0, states: make(map[string]*state)}
}

// then runs f after the commit, with o.mu held.
func (c *change) then(f func()) { c.after = append(c.after, f) }

func (c *change) count(field *uint64, n uint64) { c.then(func() { c.o.count(field, n) }) }

// log writes a log message after the commit, with no lock held.
func (c *change) log(to func(string, ...any), msg string, args ...any) {
	c.logs = append(c.logs, func() { to(msg, args...) })
}

func (c *change) damaged(err error) {
	c.foundDamage = true
	c.logs = append(c.logs, func() { c.o.damaged(err) })
}

func (c *change) state(node string) *state {
	if _, copied := c.states[node]; !copied && c.o.queues[node] != nil { // no lock is needed, because only this goroutine writes o.queues
		c.states[node] = new(c.o.queues[node].state)
	}
	return c.states[node]
}

func (c *change) resize(st *state, messages, size int64) {
	st.count, st.bytes = st.count+uint64(messages), st.bytes+uint64(size)
	c.pending, c.used = c.pending+uint64(messages), c.used+size
}

// write runs after all ops have been applied.
func (c *change) write() {
	for node, st := range c.states {
		if st != nil {
			c.tx.Bucket(bucketReceivers).Put([]byte(node), st.encode(node))
			continue
		}
		c.tx.Bucket(bucketReceivers).Delete([]byte(node))
		if queueOf(c.tx, node).Exists() {
			c.tx.Bucket(bucketQueues).DeleteBucket([]byte(node))
		}
	}
	if c.tombstones == 0 && c.tx.Bucket(bucketTombstones).Exists() {
		c.tx.DeleteBucket(bucketTombstones)
	}
	if c.o.isReplicated() {
		c.saveLastJobID()
	}
	c.fileSize = c.tx.FileSize()
	c.expiry = firstTime(c.tx, bucketExpiry)
	c.due = int64(firstTime(c.tx, bucketDue))
	c.oldestResult = firstTime(c.tx, bucketResultTimes)
	if c.keys > 0 {
		c.keyExpiry = firstKeyExpiry(c.tx)
	}
	c.tx.Bucket(store.MetaBucket).Put(keyClock, c.o.clock.save(time.Now()))
}

// apply updates the Outbox's in-memory state after the commit.
func (c *change) apply() {
	o := c.o
	o.mu.Lock()
	for node, st := range c.states {
		if st == nil {
			delete(o.queues, node)
		} else if q := o.queues[node]; q != nil {
			q.state = *st
		} else {
			o.queues[node] = newQueue(node, *st)
		}
	}
	if c.expiry != o.expiry || c.hasTimedEntries() && !o.hasTimedEntries() {
		await.Signal(o.swept)
	}
	if c.due != o.due {
		await.Signal(o.rescheduled)
	}
	o.totals = c.totals
	for node, delta := range c.unqueued {
		o.unqueued.add(node, delta)
	}
	o.shares.merge(&c.shares)
	c.wakeWatchersLocked()
	o.changed.Notify()
	for _, f := range c.after {
		f()
	}
	for node := range c.states {
		o.kickLocked(node)
	}
	o.mu.Unlock()
	for _, f := range c.logs {
		f()
	}
}

// do runs apply in a transaction and waits for the commit. It returns the error from apply, ErrClosed, a *StoreError,
// or an error from Completion.Wait.
func (o *Outbox) do(ctx context.Context, apply func(*change) error) error {
	return o.doOp(ctx, &op{apply: apply})
}

func (o *Outbox) doOp(ctx context.Context, p *op) error {
	if err := o.submit(p); err != nil {
		return err
	}
	return o.awaitOp(ctx, p)
}

func (o *Outbox) submit(p *op) error {
	p.Done = make(chan struct{})
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return ErrClosed
	}
	if p.size > 0 {
		if err := o.mayReserveLocked(p.node, p.size); err != nil {
			return err
		}
	}
	o.reserved += p.size
	o.queueOpLocked(p)
	return nil
}

// start queues ops for the same commit, and does not wait for it. Each must have a then function and no size.
func (o *Outbox) start(ops ...*op) {
	o.mu.Lock()
	closed := o.closed
	if !closed {
		for _, p := range ops {
			o.queueOpLocked(p)
		}
	}
	o.mu.Unlock()
	if closed {
		for _, p := range ops {
			p.then(ErrClosed)
		}
	}
}

// o.mu is held.
func (o *Outbox) queueOpLocked(p *op) {
	if len(o.ops) == 0 {
		o.opsSince = time.Now()
	}
	if len(o.ops) == 0 || p.patience < o.ops[len(o.ops)-1].patience {
		await.Signal(o.wake)
	}
	o.ops = append(o.ops, p)
}

// hurryLocked stops the queued ops from waiting for a ride, because a caller is interested in their effect. o.mu is
// held.
func (o *Outbox) hurryLocked() {
	if len(o.ops) > 0 && o.ops[0].patience == canRide {
		o.ops[0].patience = canWait
		await.Signal(o.wake)
	}
}

func (o *Outbox) hurry() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.hurryLocked()
}

// awaitOp waits for the result of a submitted op. If ctx is done first, it withdraws the op unless its commit has
// started.
func (o *Outbox) awaitOp(ctx context.Context, p *op) error {
	return p.Wait(ctx, func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		i := slices.Index(o.ops, p)
		if i >= 0 {
			o.ops = slices.Delete(o.ops, i, i+1)
			o.reserved -= p.size
		}
		return i >= 0
	})
}

// commitLoop is the file's only writer. It finishes the remaining ops when the Outbox closes.
func (o *Outbox) commitLoop() {
	var reclaimAt time.Time // zero if there is nothing to reclaim
	delay := store.CommitDelay{Max: maxCommitDelay}
	backoff := reclaimBackoff
	for {
		switch {
		case !o.needsReclaim():
			reclaimAt, backoff = time.Time{}, reclaimBackoff
		case reclaimAt.IsZero():
			reclaimAt = time.Now().Add(backoff.Next())
		case !time.Now().Before(reclaimAt):
			if progress := o.reclaim(o.hasWaiters); !progress {
				reclaimAt = time.Now().Add(backoff.Next())
			}
		}
		if due := o.commitTime(&delay); time.Now().Before(due) {
			store.AwaitTime(due, o.wake)
			continue
		}
		ops, closed := o.takeOps()
		switch {
		case len(ops) > 0:
			waited := o.pending > 0
			begun, couldWait := time.Now(), slices.ContainsFunc(ops, func(p *op) bool { return p.patience != urgent })
			o.commitTogether(ops)
			if len(ops) > 1 {
				runtime.Gosched() // lets the callers that have just been answered join the next commit
			}
			if couldWait {
				delay.Committed(begun)
			}
			// The queues are now empty, so a reclaim that failed earlier may succeed.
			if waited && o.pending == 0 && backoff.Delay() > 2*reclaimBackoff.Min {
				reclaimAt, backoff = time.Time{}, reclaimBackoff
			}
		case closed:
			return
		default:
			var reclaimDue <-chan time.Time
			if !reclaimAt.IsZero() {
				reclaimDue = time.After(time.Until(reclaimAt))
			}
			select {
			case <-o.wake:
			case <-reclaimDue:
			case <-o.recheckDue():
				o.store.Recheck()
			}
		}
	}
}

// commitTime returns when the queued ops must be committed, or the zero time if they cannot wait or there are none.
func (o *Outbox) commitTime(delay *store.CommitDelay) time.Time {
	o.mu.Lock()
	defer o.mu.Unlock()
	least := canRide
	for _, p := range o.ops {
		least = min(least, p.patience)
	}
	switch {
	case len(o.ops) == 0 || least == urgent || o.closed:
		return time.Time{}
	case least == canRide && o.flushes == 0 && len(o.watched) == 0:
		return o.opsSince.Add(maxRideDelay)
	}
	return delay.Until
}

func (o *Outbox) takeOps() (ops []*op, closed bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n, size := 0, int64(0)
	for n < len(o.ops) && n < commitOps && (n == 0 || size+o.ops[n].size+o.ops[n].extraSize <= commitBytes) {
		size += o.ops[n].size + o.ops[n].extraSize
		n++
	}
	ops = o.ops[:n:n]
	o.ops = o.ops[n:]
	if len(o.ops) == 0 {
		o.ops = nil
	}
	return ops, o.closed
}

func (o *Outbox) commitTogether(ops []*op) {
	if o.isReplicated() {
		o.commitReplicated(ops)
		return
	}
	err := o.commitOnce(ops, false)
	if errors.Is(err, ErrDiskFull) {
		// Reject new messages. The other ops deliver or remove messages, which needs almost no space with tombstones.
		ops = o.failOps(ops, err, func(p *op) bool { return p.size > 0 })
		if len(ops) == 0 {
			return
		}
		err = o.commitOnce(ops, true)
	}
	needsSpace := func(p *op) bool { return p.extraSize > 0 }
	if errors.Is(err, ErrDiskFull) && slices.ContainsFunc(ops, needsSpace) {
		ops = o.failOps(ops, err, needsSpace)
		if len(ops) == 0 {
			return
		}
		err = o.commitOnce(ops, true)
	}
	if len(ops) > 1 && isDamage(err) && !errors.Is(err, ErrUncertain) {
		// One of the ops hit a damaged page. Commit each separately, so that the others succeed.
		for _, p := range ops {
			o.finish([]*op{p}, o.commitOnce([]*op{p}, false))
		}
		return
	}
	o.finish(ops, err)
}

func (o *Outbox) failOps(ops []*op, err error, chosen func(*op) bool) []*op {
	refused := slices.DeleteFunc(slices.Clone(ops), func(p *op) bool { return !chosen(p) })
	if len(refused) > 0 {
		o.finish(refused, err)
	}
	return slices.DeleteFunc(ops, chosen)
}

func (o *Outbox) finish(ops []*op, err error) {
	if err != nil && !o.isDeposed(err) {
		o.count(&o.stats.CommitsFailed, 1)
		store.LogWriteError(o.log.Error, o.quiet, err, slog.Int("changes", len(ops)))
	}
	o.mu.Lock()
	for _, p := range ops {
		o.reserved -= p.size
		if p.then == nil {
			p.Finish(err)
		}
	}
	o.mu.Unlock()
	for _, p := range ops {
		if p.then != nil {
			p.then(cmp.Or(err, p.Err))
		}
	}
}

func (o *Outbox) commitOnce(ops []*op, inPlace bool) error {
	return o.commit(func(c *change) error {
		c.inPlace = c.inPlace || inPlace
		c.saveReads()
		for _, p := range ops {
			p.Err = p.apply(c)
		}
		return nil
	})
}

func (o *Outbox) commit(fn func(*change) error) error {
	var c *change
	committed, err := o.update(func(tx kv.Tx) error {
		c = o.newChange(tx)
		store.Must(fn(c))
		c.write()
		return nil
	})
	if committed {
		o.count(&o.stats.Commits, 1)
		c.isDurable = err == nil
		c.apply()
	}
	if o.isDeposed(err) {
		o.cancel(ErrClosed) // stops deliveries and timers, and wakes the callers of Wait
	}
	return err
}
