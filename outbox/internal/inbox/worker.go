package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"go.etcd.io/bbolt"
)

// Messages that are handled together share a commit, so the first one waits for the last. To bound that wait, the
// commit starts once their handlers have run for shareTime or have written shareBytes.
const (
	shareTime  = 20 * time.Millisecond
	shareBytes = 4 << 20
)

// maxCommitDelay limits store.CommitDelay. That delay only affects the acknowledgment of a job.
const maxCommitDelay = 8 * time.Millisecond

// An op is one unit of work in the worker's queue: a batch from a sender, or a function that needs a write
// transaction.
type op struct {
	from    string
	batch   wirefmt.OutboxBatch
	size    int
	arrived time.Time
	sent    time.Time       // from when the items' times to live count
	update  func(*Tx) error // nil for a batch

	// The worker sets these fields for a streamed batch that stays in the queue.
	unfinished bool // stopped early for a commit or a detached handler; batch holds the remaining items
	parked     bool // waiting for the preceding batch or a detached handler

	ofHandler  bool // the update is the transaction of a running handler
	noUserCode bool // the update runs no application code, so it is quick
	canWait    bool // the op may be delayed to share a commit; see store.CommitDelay
	collecting bool // the batch only collects an earlier result, and starts no handler
	running    *run // the detached handler of this stream; set by the worker

	isDenied bool // the stream is unknown, and the policy denies its sender every topic

	maxReply    int64 // in bytes; 0 if the sender does not support outputs
	outputBytes int64 // size of the outputs in reply

	ctx   context.Context // the caller's context; the op is not started once it is done
	reply wirefmt.OutboxReply
	store.Completion

	// then, if set, is called by the worker after the op has finished, and must not block. The replies that it adds to the
	// batch are sent together with those of the other ops of the commit.
	then func(error, *flush.Batch)
}

// enqueue queues j for the worker, and adds its caller to b.calls.
func (b *Inbox) enqueue(j *op) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended || b.closed && !j.ofHandler {
		return &refusal{wirefmt.StatusClosing, store.ErrClosed}
	}
	// Limit each sender's share of the queue, so that it cannot crowd out the others.
	share, maxShare := b.shares[j.from], b.cfg.MaxWaiting/4
	if j.batch.Streamed {
		maxShare = b.cfg.MaxWaiting / 2
	}
	isFull := b.waiting > 0 && b.waiting+j.size > b.cfg.MaxWaiting || share > 0 && share+j.size > maxShare
	if j.update == nil && isFull {
		b.count(&b.stats.Busy, 1)
		return &refusal{wirefmt.StatusBusy, fmt.Errorf("%d bytes are waiting for the handler, %d of them from this node", b.waiting, share)}
	}
	j.Done = make(chan struct{})
	b.addWaitingLocked(j, j.size)
	b.ops = append(b.ops, j)
	b.calls.Add(1)
	if follows := len(b.ops) > 1 && b.ops[len(b.ops)-2].canWait; !j.canWait || !follows {
		await.Signal(b.wake)
	}
	return nil
}

// b.mu is held.
func (b *Inbox) addWaitingLocked(j *op, bytes int) {
	b.waiting += bytes
	b.shares[j.from] += bytes
	if b.shares[j.from] == 0 {
		delete(b.shares, j.from)
	}
}

// wait returns the result of a queued op, and removes its caller from b.calls.
func (b *Inbox) wait(j *op) error {
	defer b.calls.Done()
	return j.Wait(j.ctx, func() bool { return b.withdraw(j) })
}

func (b *Inbox) withdraw(j *op) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.Index(b.ops, j)
	if i >= 0 {
		b.ops = slices.Delete(b.ops, i, i+1)
		b.addWaitingLocked(j, -j.size)
	}
	return i >= 0
}

func (b *Inbox) work() {
	delay := store.CommitDelay{Max: maxCommitDelay}
	for {
		b.mu.Lock()
		ops, closed, ended := b.ops, b.closed, b.ended
		b.ops = nil
		b.mu.Unlock()
		if closed {
			ops = b.rejectNew(ops)
		}
		switch {
		case len(ops) == 0 && ended:
			return
		case !slices.ContainsFunc(ops, (*op).isDue):
			b.putBack(ops)
			select {
			case <-b.wake:
			case <-b.store.RecheckDue():
				b.store.Recheck()
			}
		case slices.ContainsFunc(ops, func(j *op) bool { return !j.canWait }):
			b.commitSome(ops)
		case time.Now().Before(delay.Until):
			b.putBack(ops)
			store.AwaitTime(delay.Until, b.wake)
		default:
			begun := time.Now()
			b.commitSome(ops)
			delay.Committed(begun)
		}
	}
}

// isDue reports whether the worker can make progress on j without waiting for another op.
func (j *op) isDue() bool {
	if !j.parked || !j.isFresh() || j.ctx.Err() != nil {
		return true
	}
	return j.running != nil && await.IsClosed(j.running.done)
}

// isFresh reports whether j is a streamed batch that is recent enough to stay in the queue. Keeping it there avoids a
// partial reply, which would make the sender resend everything that it has in flight.
func (j *op) isFresh() bool {
	return j.batch.Streamed && time.Since(j.arrived) < delivery.FreshTime
}

func (b *Inbox) putBack(ops []*op) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ops = slices.Concat(ops, b.ops)
}

func (b *Inbox) rejectNew(ops []*op) (rest []*op) {
	for _, j := range ops {
		if j.ofHandler {
			rest = append(rest, j)
		} else {
			b.finish([]*op{j}, store.ErrClosed)
		}
	}
	return rest
}

func (b *Inbox) finish(ops []*op, err error) {
	b.mu.Lock()
	for _, j := range ops {
		b.addWaitingLocked(j, -j.size)
		j.Finish(err)
	}
	b.mu.Unlock()
	var replies flush.Batch
	for _, j := range ops {
		if j.then != nil {
			j.then(j.Err, &replies)
		}
	}
	replies.Flush()
}

// sortOps puts the least recently served senders first. In FIFO order, a sender that is rejected after queryHold
// would retry at the back of the queue, and a slow handler would never reach it.
//
// The mailbox may deliver one sender's batches in any order, so sortOps also sorts them by sequence number.
func (b *Inbox) sortOps(ops []*op) {
	if len(b.served) > maxServed {
		clear(b.served)
	}
	slices.SortStableFunc(ops, func(x, y *op) int { return cmp.Compare(b.served[x.from], b.served[y.from]) })

	// Senders that have never been served compare as equal, so their ops are interleaved. Reorder each sender's batches
	// only among their own positions.
	var positions map[string][]int
	for i, j := range ops {
		if j.batch.Streamed {
			if positions == nil {
				positions = make(map[string][]int)
			}
			positions[j.from] = append(positions[j.from], i)
		}
	}
	for _, own := range positions {
		sorted := make([]*op, len(own))
		for n, i := range own {
			sorted[n] = ops[i]
		}
		slices.SortStableFunc(sorted, func(x, y *op) int { return cmp.Compare(x.batch.First, y.batch.First) })
		for n, i := range own {
			ops[i] = sorted[n]
		}
	}
}

func (b *Inbox) commitSome(ops []*op) {
	g := &sharedCommit{
		inbox: b, layer: b.layerWithUnstored(), base: &view{store: b.store, undo: newLayer()},
		tally: make(map[*uint64]uint64), end: time.Now().Add(shareTime),
	}
	b.sortOps(ops)
	var ran, parked []*op
	var awaited, hasReceipt bool
	for len(ops) > 0 && (len(ran) == 0 || !g.isDue()) {
		j := ops[0]
		if j.update == nil && awaited || j.ofHandler && !j.noUserCode && hasReceipt {
			break // commit now, so that a finished job need not wait for a slow handler
		}
		ops = ops[1:]
		awaited = awaited || j.ofHandler
		hasReceipt = hasReceipt || j.noUserCode
		g.run(j)
		if j.parked && !j.unfinished { // the op has written nothing that needs this commit
			parked = append(parked, j)
			continue
		}
		ran = append(ran, j)
		b.serveCount++
		b.served[j.from] = b.serveCount
	}
	if len(ran) > 0 {
		for _, j := range ops {
			j.parked = false // its preceding batch may have been processed by now
		}
	}
	b.putBack(slices.Concat(parked, ops))

	err := b.commitOrHold(g.layer)
	if err == nil || errors.Is(err, store.ErrUncertain) { // the changes are visible in both cases
		for field, n := range g.tally {
			b.count(field, n)
		}
		b.mu.Lock()
		b.streams += g.streams
		b.mu.Unlock()
	}
	var answered []*op
	for _, j := range ran {
		if j.unfinished && err == nil {
			b.putBack([]*op{j})
		} else {
			answered = append(answered, j)
		}
	}
	b.finish(answered, err)
}

func (b *Inbox) commit(l *layer) error {
	if len(l.buckets) == 0 {
		return b.store.MakeDurable() // the replies depend on earlier commits
	}
	b.committing.Lock()
	for v := range b.views.Range {
		v.(*view).preserve(l)
	}
	committed, err := b.store.Update(func(tx *bbolt.Tx) error {
		for name, written := range l.buckets {
			to := bucketOf(tx, name)
			if to == nil {
				to = store.EnsureBucket(tx.Bucket(bucketUser), []byte(name))
			}
			for _, k := range slices.Sorted(maps.Keys(written)) { // sorted to match the order in the file
				if v := written[k]; v == nil {
					store.Must(to.Delete([]byte(k)))
				} else {
					store.Must(to.Put([]byte(k), v))
				}
			}
		}
		return nil
	})
	b.committing.Unlock()
	if committed {
		b.receipts.update(l)
	}
	b.count(&b.stats.Commits, 1)
	if err != nil {
		b.count(&b.stats.CommitsFailed, 1)
		store.LogWriteError(b.quiet.Error, b.quiet, err)
	}
	return err
}

// A sharedCommit is a group commit in progress. The worker runs several ops against it, and then writes their
// combined changes in one bbolt transaction.
type sharedCommit struct {
	inbox *Inbox
	layer *layer
	spare *layer // an empty layer, or nil
	base  *view
	end   time.Time

	tally   map[*uint64]uint64 // added to the counters after the commit
	streams int                // net change in the number of streams
	stopped []string           // keys of the streams whose streamed batch was not fully accepted
}

func (g *sharedCommit) isDue() bool {
	return g.layer.bytes > shareBytes || !time.Now().Before(g.end)
}

func (g *sharedCommit) run(j *op) {
	j.parked, j.unfinished = false, false
	switch {
	case j.ctx.Err() != nil:
		j.Err = await.Cause(j.ctx)
	case j.update != nil:
		j.Err = g.update(j)
	default:
		g.batch(j)
		if j.batch.Streamed && !j.parked && (j.reply.Verdict != wirefmt.OutboxTaken || j.hasFullReply()) {
			g.stopped = append(g.stopped, watermarkKey(j.from, j.batch.Stream))
		}
	}
}

func (g *sharedCommit) update(j *op) (err error) {
	own := g.spare
	if own == nil || !j.noUserCode {
		own = newLayer()
	}
	tx := &Tx{base: g.base, layers: []*layer{g.layer, own}, temporary: g.inbox.temporary}
	if j.noUserCode {
		err = j.update(tx)
		err = cmp.Or(err, tx.err)
	} else {
		err = <-callWithTx(tx, j.update)
	}
	if err == nil {
		g.layer.merge(own)
	}
	if j.noUserCode {
		own.reset()
		g.spare = own
	}
	return err
}
