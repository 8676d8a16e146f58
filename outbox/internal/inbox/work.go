package inbox

import (
	"cmp"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

// Messages that are handled together share a commit, so the first one waits for the last.
// The commit therefore begins when their handlers have taken shareTime, or have written shareBytes.
const (
	shareTime  = 20 * time.Millisecond
	shareBytes = 4 << 20
)

// maxCommitDelay is the longest store.CommitDelay. It only delays the acknowledgment of a job.
const maxCommitDelay = 8 * time.Millisecond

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
		case !delay.IsOver():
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
		b.waitsLocked(j, -j.size)
		j.Finish(err)
	}
}

// line puts the senders first whose turn is longest ago. A sender that is rejected after queryHold comes
// again, and at the end of the line a slow handler would never get to it.
//
// The mailbox may pass on the batches of one sender in any order, so they are sorted too.
func (b *Inbox) line(ops []*op) {
	if len(b.served) > maxServed {
		clear(b.served)
	}
	slices.SortStableFunc(ops, func(x, y *op) int { return cmp.Compare(b.served[x.from], b.served[y.from]) })

	// Senders that have had no turn yet are mixed, so each sender's batches trade only their own places.
	var places map[string][]int
	for i, j := range ops {
		if j.batch.Streamed {
			if places == nil {
				places = make(map[string][]int)
			}
			places[j.from] = append(places[j.from], i)
		}
	}
	for _, own := range places {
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
	b.line(ops)
	var ran, parked []*op
	var awaited, hasReceipt bool
	for len(ops) > 0 && (len(ran) == 0 || !g.over()) {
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
		b.turn++
		b.served[j.from] = b.turn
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

// sharedCommit is the transaction of the operations that are committed together.
type sharedCommit struct {
	inbox *Inbox
	layer *layer // what is to be committed
	base  *view  // what is committed
	end   time.Time

	tally   map[*uint64]uint64 // what its commit adds to each counter
	streams int                // that are new, less those forgotten
	stopped []string           // the keys of streams whose streamed batch was not taken whole
}

func (g *sharedCommit) over() bool {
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

// batch handles the items of a batch, until one fails or the commit is due.
func (g *sharedCommit) batch(j *op) {
	in, batch := g.inbox, &j.batch
	key := watermarkKey(j.from, batch.Stream)
	awaited := j.running
	j.running, _ = in.runs.find(key)
	if j.running != nil {
		j.parked = j.isFresh()
		return
	}
	if awaited != nil && awaited.seq == batch.First && awaited.result == resultHandled && len(batch.Items) > 0 {
		batch.First, batch.Items = batch.First+1, batch.Items[1:] // that message is no duplicate
	}
	m, found, err := g.watermark(key)
	j.reply = codec.OutboxReply{Inbox: in.id, Most: in.most()}
	if err != nil {
		if !found { // the file could not be read
			j.Err = err
			return
		}
		j.reply.Verdict = codec.OutboxDamaged
		return
	}
	var oldest []stream
	switch {
	case found:
	case !in.allowsSome(j.ctx):
		// The policy lets this sender send nothing, so it gets no watermark. Its batch alone is enough
		// for an answer, after which it dead-letters its messages.
		j.stranger = true
		m.last, j.reply.Inbox = batch.First-1, [16]byte{}
	default:
		oldest, j.Err = g.claimSlot(j.from)
		if j.Err != nil {
			return
		}
	}
	defer m.answer(&j.reply, batch.Acked)
	if batch.First > m.last+1 {
		j.reply.Verdict = codec.OutboxGap
		j.parked = j.isFresh() && !slices.Contains(g.stopped, key)
		return
	}
	if !m.knows(batch) {
		j.reply.Verdict = codec.OutboxDiverged
		return
	}
	j.Err = g.gatherOutputs(j, key, m.last)
	if j.Err != nil {
		return
	}
	saved := m.last
	m.forget(batch.Acked)
	g.items(j, &m)
	if j.stranger || m.last == saved && (found || j.running == nil) { // a handler that goes on needs a watermark to commit
		return
	}
	m.used = time.Now()
	g.layer.put(watermarkBucket, key, m.encode(key))
	if !found {
		g.streams++
		g.forget(oldest)
	}
}

// items settles the items of a batch. The sender repeats those that are left, except that a fresh
// streamed batch goes on after the commit.
func (g *sharedCommit) items(j *op, m *watermark) {
	batch := &j.batch
	seq := batch.First
	for i := range batch.Items {
		if i > 0 && g.over() {
			if j.isFresh() && !j.stranger {
				j.unfinished = true
				batch.First, batch.Items = seq, batch.Items[i:]
			}
			return
		}
		it := &batch.Items[i]
		if len(m.skipped) >= codec.MaxOutboxItems || !g.item(j, m, seq, it) {
			if j.running != nil && j.isFresh() {
				j.unfinished, j.parked = true, true
				batch.First, batch.Items = seq, batch.Items[i:]
			}
			return
		}
		seq += max(it.Skip, 1)
	}
}

// item settles the item of that number, or says in j.reply why not.
func (g *sharedCommit) item(j *op, m *watermark, seq uint64, it *codec.OutboxItem) (settled bool) {
	in := g.inbox
	if it.Skip > 0 {
		last := seq + it.Skip - 1
		if last <= m.last {
			return true
		}
		count := delivery.MessagesIn(last-m.last, 0)
		if it.Reason == codec.SkipLost {
			count = max(count, 1)
			g.tally[&in.stats.Missed] += count
			in.quiet.Error("messages that this inbox had acknowledged are missing: its file was replaced by an older copy, or it evicted its record of their sender",
				slog.String("peer", j.from), slog.Uint64("from", m.last+1), slog.Uint64("to", last))
		}
		g.tally[&in.stats.Skipped] += count
		m.skip(last)
		return true
	}
	if seq <= m.last {
		g.tally[&in.stats.Duplicates]++
		return true
	}
	if it.TTL > 0 && time.Since(j.arrived) >= it.TTL {
		g.tally[&in.stats.Expired]++
		m.skip(seq)
		return true
	}
	if err := in.checkPolicy(j.ctx, j.from, it); err != nil || j.stranger {
		// It counts as a failure, so that it is dead-lettered in the end and holds up no other.
		j.reply.Verdict, j.reply.Text = codec.OutboxFailed, cmp.Or(err, unicast.ErrForbidden).Error()
		return false
	}
	if j.hasFullReply() || !g.handle(j, seq, it) {
		return false
	}
	g.tally[&in.stats.Handled]++
	m.last, m.at, m.check = seq, seq, codec.OutboxCheck(it)
	return true
}
