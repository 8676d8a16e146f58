package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

// Accept processes a batch from the mailbox and returns the encoded reply. If ctx is done before processing starts, the
// batch has no effect.
func (b *Inbox) Accept(ctx context.Context, from string, body []byte) ([]byte, error) {
	batch, err := wirefmt.ParseOutboxBatch(body)
	if err != nil {
		b.count(&b.stats.Malformed, 1)
		return nil, &refusal{wirefmt.StatusMalformed, err}
	}
	key, arrived, sent := watermarkKey(from, batch.Stream), time.Now(), wiring.SentAt(ctx)
	active, unreported := b.runs.find(key)
	if active == nil && unreported == nil && b.runs.isClosed() {
		return nil, &refusal{wirefmt.StatusClosing, store.ErrClosed}
	}
	if batch.Streamed {
		active = nil // do not wait here for an earlier batch's handler, which is likely to finish soon
	}
	for {
		if active != nil {
			if err := b.awaitRun(ctx, active, batch.Streamed); err != nil {
				return nil, err
			}
		}
		// After waiting for a handler, only collect its result. The batch's other messages may have been removed in
		// the meantime.
		j := &op{from: from, batch: batch, size: len(body) + store.RecordOverhead, arrived: arrived, sent: sent, collecting: active != nil}
		active, err = b.runBatch(ctx, key, j)
		switch {
		case err != nil:
			return nil, err
		case active != nil: // the worker is still processing j
		case j.running == nil:
			reply, err := j.encodeReply()
			b.runs.markReportedBy(ctx, key, &j.reply)
			return reply, err
		case j.reply.Last >= batch.First: // acknowledge the messages before the running one immediately
			return j.encodeReply()
		default:
			active = j.running
		}
	}
}

// runBatch queues j for the worker goroutine and waits for the reply. If a handler for the same stream is blocking that
// goroutine, runBatch returns the handler's run instead. If other senders block it for queryHold, runBatch rejects j as
// out of date.
func (b *Inbox) runBatch(ctx context.Context, key string, j *op) (*run, error) {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	j.ctx = waiting
	if err := b.enqueue(j); err != nil {
		return nil, err
	}
	ticker := time.NewTicker(delivery.FirstHold)
	defer ticker.Stop()
	var slow *run
	for ticks := 1; slow == nil && waiting.Err() == nil; ticks++ {
		select {
		case <-j.Done:
			cancel()
		case <-ctx.Done():
		case <-ticker.C:
			await.Signal(b.wake) // a parked batch may have reached its time limit
			slow, _ = b.runs.find(key)
			if slow != nil && slow.isDetached.Load() && ticks == 1 {
				slow = nil // the worker is about to reply, and can acknowledge the earlier messages
			}
			if slow == nil && ticks >= int(queryHold/delivery.FirstHold) && b.withdraw(j) {
				b.calls.Done()
				return nil, &refusal{wirefmt.StatusBusy, fmt.Errorf("%w: the handler is processing messages from other senders", unicast.ErrBusy)}
			}
		}
	}
	cancel()
	switch err := b.wait(j); {
	case err == nil:
		return nil, nil
	case ctx.Err() != nil:
		return nil, err
	case slow != nil:
		return slow, nil
	default:
		return nil, &refusal{wirefmt.StatusBusy, err}
	}
}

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
		batch.First, batch.Items = batch.First+1, batch.Items[1:] // just handled, so it must not count as a duplicate
	}
	m, found, err := g.watermark(key)
	j.reply = wirefmt.OutboxReply{Inbox: in.id, Most: uint32(in.mailbox.MaxReserved())}
	if err != nil {
		if !found { // the file could not be read
			j.Err = err
			return
		}
		j.reply.Verdict = wirefmt.OutboxDamaged
		return
	}
	var oldest []stream
	switch {
	case found:
	case !in.mailbox.AllowsSome(j.ctx, "outbox"):
		// The policy denies this sender every topic, so store no watermark for it. The reply is derived from the
		// batch alone, and makes the sender dead-letter its messages.
		j.isDenied = true
		m.last, j.reply.Inbox = batch.First-1, [16]byte{}
	default:
		oldest, j.Err = g.claimSlot(j.from)
		if j.Err != nil {
			return
		}
	}
	defer m.fillReply(&j.reply, batch.Acked)
	if batch.First > m.last+1 {
		j.reply.Verdict = wirefmt.OutboxGap
		j.parked = j.isFresh() && !slices.Contains(g.stopped, key)
		return
	}
	if !m.isConsistentWith(batch) {
		j.reply.Verdict = wirefmt.OutboxDiverged
		return
	}
	j.Err = g.gatherOutputs(j, key, m.last)
	if j.Err != nil {
		return
	}
	saved := m.last
	m.trim(batch.Acked)
	g.items(j, &m)
	// Skip the write if nothing changed. A new stream with a detached handler is the exception, because the handler's
	// commit needs a watermark.
	if j.isDenied || m.last == saved && (found || j.running == nil) {
		return
	}
	m.used = time.Now()
	g.layer.put(watermarkBucket, key, m.encode(key))
	if !found {
		g.streams++
		g.forget(oldest)
	}
}

// items may stop before the end of the batch. The sender resends the remaining items, unless the batch is streamed and
// still fresh, in which case processing resumes after the commit.
func (g *sharedCommit) items(j *op, m *watermark) {
	batch := &j.batch
	seq := batch.First
	for i := range batch.Items {
		if i > 0 && g.isDue() {
			if j.isFresh() && !j.isDenied {
				j.unfinished = true
				batch.First, batch.Items = seq, batch.Items[i:]
			}
			return
		}
		it := &batch.Items[i]
		if len(m.skipped) >= wirefmt.MaxOutboxItems || !g.item(j, m, seq, it) {
			if j.running != nil && j.isFresh() {
				j.unfinished, j.parked = true, true
				batch.First, batch.Items = seq, batch.Items[i:]
			}
			return
		}
		seq += max(it.Skip, 1)
	}
}

// item handles or skips the item numbered seq. If it returns false, j.reply has the reason.
func (g *sharedCommit) item(j *op, m *watermark, seq uint64, it *wirefmt.OutboxItem) (settled bool) {
	in := g.inbox
	if it.Skip > 0 {
		last := seq + it.Skip - 1
		if last <= m.last {
			return true
		}
		count := delivery.MessagesIn(last-m.last, 0)
		if it.Reason == wirefmt.SkipLost {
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
	if it.TTL > 0 && time.Since(j.sent) >= it.TTL {
		g.tally[&in.stats.Expired]++
		m.skip(seq)
		return true
	}
	if err := in.checkPolicy(j.ctx, j.from, it); err != nil || j.isDenied {
		// Report a failure, so that the message is eventually dead-lettered and stops blocking the queue.
		j.reply.Verdict, j.reply.Text = wirefmt.OutboxFailed, cmp.Or(err, unicast.ErrForbidden).Error()
		return false
	}
	if j.hasFullReply() || !g.handle(j, seq, it) {
		return false
	}
	g.tally[&in.stats.Handled]++
	m.last, m.at, m.check = seq, seq, wirefmt.OutboxCheck(it)
	return true
}

// If handle returns false, j.reply has any verdict, or j.running is set because the handler continues in the
// background.
func (g *sharedCommit) handle(j *op, seq uint64, it *wirefmt.OutboxItem) (handled bool) {
	b := g.inbox
	r := &run{key: watermarkKey(j.from, j.batch.Stream), from: j.from, topic: it.Topic, seq: seq, expires: expiryOf(it, j.sent), maxOutput: it.MaxOutput}
	if _, last := b.runs.find(r.key); last != nil && last.seq == seq && last.result != resultHandled {
		j.setVerdict(last.result) // report the result of a run that outlived its request
		return false
	}
	if j.collecting {
		return false
	}
	if err := b.beginRun(context.Background(), r); err != nil {
		j.setVerdict(wirefmt.OutboxResult{State: wirefmt.AttemptNotBegun, Text: err.Error()})
		return false
	}

	// In a concurrent Inbox, detach a slow handler from the worker goroutine if it has not used its Tx. That unblocks
	// other senders. It also lets group jobs commit and release slots that the handler may be waiting for.
	tx, claimed, left := b.deferredTx(), make(chan struct{}), make(chan struct{})
	tx.base, tx.layers = g.base, []*layer{g.layer, newLayer()}
	tx.begin = func() error {
		select {
		case claimed <- struct{}{}:
			return nil
		case <-left:
			return tx.borrowWorker()
		}
	}
	var slow <-chan time.Time
	if b.cfg.Concurrent {
		slow = time.After(shareTime)
	}
	msg := newMessage(j.from, j.batch.Stream, seq, it)
	msg.Body = append([]byte(nil), it.Body...) // the handler may keep it longer than the batch
	returned := callWithTx(&tx.Tx, func(tx *Tx) error { return b.handler(r.ctx, tx, msg) })
	for {
		select {
		case <-claimed:
			slow = nil
		case <-slow:
			close(left)
			j.running = r
			r.isDetached.Store(true)
			check := wirefmt.OutboxCheck(it)
			go func() { // tracked by runs.handlers
				b.finishRun(r, b.commitDetached(r, tx, check, <-returned), nil)
				await.Signal(b.wake) // resume the streamed batches that are parked behind r
			}()
			return false
		case err := <-returned:
			if err != nil {
				result := b.resultOf(r, err)
				b.finishRun(r, result, nil)
				j.setVerdict(result)
				return false
			}
			g.layer.merge(tx.layers[1])
			if out := b.outputFor(seq, r.maxOutput, tx.result); out != nil {
				b.writeOutput(&Tx{base: g.base, layers: []*layer{g.layer}}, r.key, out)
				j.addOutput(out)
			}
			b.finishRun(r, resultHandled, nil)
			return true
		}
	}
}

func (j *op) setVerdict(result wirefmt.OutboxResult) {
	j.reply.Verdict, j.reply.Note, j.reply.Text = wirefmt.OutboxNotNow, result.Note, result.Text
	j.reply.Pause = result.Pause
	if result.State == wirefmt.AttemptFailed {
		j.reply.Verdict = wirefmt.OutboxFailed
	}
}

var errWatermarkMoved = errors.New("the sender's recorded position has changed")

func (b *Inbox) commitDetached(r *run, tx *deferredTx, check uint32, err error) wirefmt.OutboxResult {
	defer tx.rollback()
	if err != nil {
		return b.resultOf(r, err)
	}
	b.runs.claimCommit(r) // even an abandoned run may commit, because no other node receives this message
	out := b.outputFor(r.seq, r.maxOutput, tx.result)
	err = tx.commit(func(tx *Tx) error {
		m, err := decodeWatermark(r.key, tx.Get(watermarkBucket, []byte(r.key)))
		if err != nil || m.last+1 != r.seq { // an earlier commit has failed, or Forget has removed the sender
			return errWatermarkMoved
		}
		m.last, m.at, m.check, m.used = r.seq, r.seq, check, time.Now()
		tx.top().put(watermarkBucket, r.key, m.encode(r.key))
		b.writeOutput(tx, r.key, out)
		return nil
	})
	if err != nil {
		return notStored(err)
	}
	b.count(&b.stats.Handled, 1)
	return resultHandled
}
