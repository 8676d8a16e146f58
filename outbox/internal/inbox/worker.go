package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// Messages that are handled together share a commit, so the first one waits for the last.
// The commit therefore begins when their handlers have taken shareTime, or have written shareBytes.
const (
	shareTime  = 20 * time.Millisecond
	shareBytes = 4 << 20
)

// maxCommitDelay is the longest store.CommitDelay. It only delays the acknowledgment of a job.
const maxCommitDelay = 8 * time.Millisecond

// op is one unit of work in the worker's queue: a batch from a sender, or a function that needs a write transaction.
type op struct {
	from    string
	batch   codec.OutboxBatch
	size    int
	arrived time.Time
	update  func(*Tx) error // not nil: it is an Update

	// Of a streamed batch. The worker sets them, and keeps such an op in its line.
	unfinished bool // its commit was due, or its handler left the worker, before its last item; batch has the rest
	parked     bool // it waits for the batch before it, or for running

	ofHandler  bool // the update is the transaction of a running handler
	noUserCode bool // the update runs none of the program's code, so it is quick
	canWait    bool // it may wait to share a commit; see store.CommitDelay
	collecting bool // the batch only gets the result of an earlier one, and begins no handler
	running    *run // set by the worker: the handler for this stream goes on without it

	isDenied bool // nothing is known of the stream, and its sender may send nothing

	maxReply    int64 // in bytes; 0: the sender reads no outputs
	outputBytes int64 // of the reply

	ctx   context.Context // of its caller; once it has ended, the op is not begun
	reply codec.OutboxReply
	store.Completion
}

// enqueue queues j for the worker, and counts its caller among b.calls.
func (b *Inbox) enqueue(j *op) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended || b.closed && !j.ofHandler {
		return &refusal{codec.StatusClosing, store.ErrClosed}
	}
	// Each sender has a share, so that the others find room.
	share, maxShare := b.shares[j.from], b.cfg.MaxWaiting/4
	if j.batch.Streamed {
		maxShare = b.cfg.MaxWaiting / 2
	}
	isFull := b.waiting > 0 && b.waiting+j.size > b.cfg.MaxWaiting || share > 0 && share+j.size > maxShare
	if j.update == nil && isFull {
		b.count(&b.stats.Busy, 1)
		return &refusal{codec.StatusBusy, fmt.Errorf("%d bytes are waiting for the handler, %d of them from this node", b.waiting, share)}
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

// addWaitingLocked adds bytes, which may be negative, to those that wait for the sender of j. b.mu is held.
func (b *Inbox) addWaitingLocked(j *op, bytes int) {
	b.waiting += bytes
	b.shares[j.from] += bytes
	if b.shares[j.from] == 0 {
		delete(b.shares, j.from)
	}
}

// wait returns the result of a queued op, and ends its caller's count among b.calls.
func (b *Inbox) wait(j *op) error {
	defer b.calls.Done()
	return j.Wait(j.ctx, func() bool { return b.withdraw(j) })
}

// withdraw takes j out of the line, and reports whether it was there.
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

// work runs the ops until the Inbox is closed. Ops that wait at the same time share a commit.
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
		case !delay.HasElapsed():
			b.putBack(ops)
			delay.Await(b.wake)
		default:
			begun := time.Now()
			b.commitSome(ops)
			delay.Committed(begun)
		}
	}
}

// isDue reports whether the worker has something to do for j, even if no other op comes.
func (j *op) isDue() bool {
	if !j.parked || !j.isFresh() || j.ctx.Err() != nil {
		return true
	}
	return j.running != nil && await.IsClosed(j.running.done)
}

// isFresh reports whether j is a streamed batch that may still wait, or go on after a commit.
// An answer before its last item would make the sender repeat all that it has in flight.
func (j *op) isFresh() bool {
	return j.batch.Streamed && time.Since(j.arrived) < delivery.FreshTime
}

// putBack puts ops at the head of the line.
func (b *Inbox) putBack(ops []*op) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ops = slices.Concat(ops, b.ops)
}

// rejectNew fails all ops but the transactions of running handlers, which it returns.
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

// finish ends ops with the error of their commit, which may be nil.
func (b *Inbox) finish(ops []*op, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, j := range ops {
		b.addWaitingLocked(j, -j.size)
		j.Finish(err)
	}
}

// sortOps puts the senders first whose turn is longest ago. A sender that is rejected after queryHold comes
// again, and at the end of the line a slow handler would never get to it.
//
// The mailbox may pass on the batches of one sender in any order, so they are sorted too.
func (b *Inbox) sortOps(ops []*op) {
	if len(b.served) > maxServed {
		clear(b.served)
	}
	slices.SortStableFunc(ops, func(x, y *op) int { return cmp.Compare(b.served[x.from], b.served[y.from]) })

	// Senders that have had no turn yet are mixed, so each sender's batches trade only their own places.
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

// commitSome runs as many of ops as may share a commit, commits, and puts the rest back.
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
			break // a finished job waits for the commit, and this handler may take long
		}
		ops = ops[1:]
		awaited = awaited || j.ofHandler
		hasReceipt = hasReceipt || j.noUserCode
		g.run(j)
		if j.parked && !j.unfinished { // it has done nothing that needs this commit
			parked = append(parked, j)
			continue
		}
		ran = append(ran, j)
		b.serveCount++
		b.served[j.from] = b.serveCount
	}
	if len(ran) > 0 {
		for _, j := range ops {
			j.parked = false // what it waits for may have come
		}
	}
	b.putBack(slices.Concat(parked, ops))

	err := b.commitOrHold(g.layer)
	if err == nil || errors.Is(err, store.ErrUncertain) { // readers see it either way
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

// commit writes the changes of a sharedCommit to the file.
func (b *Inbox) commit(l *layer) error {
	if len(l.buckets) == 0 {
		return b.store.MakeDurable() // the answers rest on earlier commits
	}
	b.committing.Lock()
	for v := range b.views.Range {
		v.(*view).preserve(l)
	}
	_, err := b.store.Update(func(tx *bbolt.Tx) error {
		for name, written := range l.buckets {
			to := bucketOf(tx, name)
			if to == nil {
				to = store.EnsureBucket(tx.Bucket(bucketUser), []byte(name))
			}
			for _, k := range slices.Sorted(maps.Keys(written)) { // the order of the file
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
	b.count(&b.stats.Commits, 1)
	if err != nil {
		b.count(&b.stats.CommitsFailed, 1)
		store.LogWriteError(b.quiet.Error, b.quiet, err)
	}
	return err
}

// sharedCommit is a group commit in progress. The worker runs several ops against it, and then writes their
// combined changes in one bbolt transaction.
type sharedCommit struct {
	inbox *Inbox
	layer *layer // what is to be committed
	base  *view  // what is committed
	end   time.Time

	tally   map[*uint64]uint64 // what its commit adds to each counter
	streams int                // that are new, less those forgotten
	stopped []string           // the keys of streams whose streamed batch was not taken whole
}

func (g *sharedCommit) isDue() bool {
	return g.layer.bytes > shareBytes || !time.Now().Before(g.end)
}

// run does one operation. What it writes goes into g.layer when it succeeds.
func (g *sharedCommit) run(j *op) {
	j.parked, j.unfinished = false, false
	switch {
	case j.ctx.Err() != nil:
		j.Err = await.Cause(j.ctx) // its caller has gone
	case j.update != nil:
		j.Err = g.update(j)
	default:
		g.batch(j)
		if j.batch.Streamed && !j.parked && (j.reply.Verdict != codec.OutboxTaken || j.hasFullReply()) {
			g.stopped = append(g.stopped, watermarkKey(j.from, j.batch.Stream))
		}
	}
}

// update runs the function of j with a Tx, and takes over its writes if it succeeds.
func (g *sharedCommit) update(j *op) (err error) {
	tx := &Tx{base: g.base, layers: []*layer{g.layer, newLayer()}}
	if j.noUserCode {
		err = j.update(tx)
		err = cmp.Or(err, tx.err)
	} else {
		err = <-callWithTx(tx, j.update)
	}
	if err == nil {
		g.layer.merge(tx.layers[1])
	}
	return err
}
