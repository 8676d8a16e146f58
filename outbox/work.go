package outbox

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"go.etcd.io/bbolt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/timeout"
)

// Messages that are handled together share a commit, and the first of them waits for the
// last. So a group ends when it has lasted so long, or has written so much.
const (
	groupTime  = 20 * time.Millisecond
	groupBytes = 4 << 20
)

// work runs the jobs until the Inbox is closed. Those that come together are one
// transaction: group commit.
func (b *Inbox) work() {
	for {
		b.mu.Lock()
		jobs, closed := b.jobs, b.closed
		b.jobs = nil
		b.mu.Unlock()
		switch {
		case closed:
			b.finish(jobs, ErrClosed)
			return
		case len(jobs) == 0:
			<-b.wake
		default:
			b.group(jobs)
		}
	}
}

// finish gives jobs their end.
func (b *Inbox) finish(jobs []*job, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, j := range jobs {
		b.waits(j, -j.size)
		j.finish(err)
	}
}

// line puts those first whose turn is longest ago. A sender waits for attemptTimeout and then
// comes again: were it at the end of the line again, a slow handler would never get to it.
func (b *Inbox) line(jobs []*job) {
	if len(b.served) > maxReceivers {
		clear(b.served)
	}
	slices.SortStableFunc(jobs, func(a, c *job) int { return cmp.Compare(b.served[a.from], b.served[c.from]) })
}

// group runs as many of jobs as shall share a commit, commits, and puts the rest back.
func (b *Inbox) group(jobs []*job) {
	g := &group{inbox: b, layer: newLayer(), base: &view{store: b.store, undo: newLayer()}, tally: make(map[*uint64]uint64), end: time.Now().Add(groupTime)}
	b.line(jobs)
	n, urgent := 0, false
	for g.rest = jobs; len(g.rest) > 0 && (n == 0 || !g.over()); n++ {
		if urgent = urgent || jobs[n].urgent; urgent && jobs[n].update == nil {
			break // the owner of an urgent job keeps its slot until the commit, and this batch may wait for that slot
		}
		b.turn++
		b.served[jobs[n].from] = b.turn
		g.rest = g.rest[1:]
		g.run(jobs[n])
	}
	g.requeue()
	err := b.commit(g.layer)
	if err != nil && g.partly && !errors.Is(err, ErrUncertain) {
		err = fmt.Errorf("%w: %w", ErrUncertain, err)
	}
	if err == nil || errors.Is(err, ErrUncertain) { // readers see it either way
		for field, n := range g.tally {
			b.count(field, n)
		}
		b.mu.Lock()
		b.streams += g.streams
		b.mu.Unlock()
	}
	b.finish(jobs[:n], err)
}

// commit writes what was written in a group.
func (b *Inbox) commit(l *layer) error {
	if len(l.buckets) == 0 {
		return b.store.makeDurable() // the answers rest on earlier commits
	}
	b.committing.Lock()
	for v := range b.views.Range {
		v.(*view).preserve(l)
	}
	_, err := b.store.update(func(tx *bbolt.Tx) error {
		for name, written := range l.buckets {
			to := bucketOf(tx, name)
			if to == nil {
				to = ensureBucket(tx.Bucket(bucketUser), []byte(name))
			}
			for _, k := range slices.Sorted(maps.Keys(written)) { // the order of the file
				if v := written[k]; v == nil {
					must(to.Delete([]byte(k)))
				} else {
					must(to.Put([]byte(k), v))
				}
			}
		}
		return nil
	})
	b.committing.Unlock()
	b.count(&b.stats.Commits, 1)
	if err != nil {
		b.count(&b.stats.CommitsFailed, 1)
		b.quiet.Error("writing to disk failed", slog.Any("err", err))
	}
	return err
}

// group is a transaction on its way.
type group struct {
	inbox *Inbox
	layer *layer // what is to be committed
	base  *view  // what is committed
	end   time.Time

	tally   map[*uint64]uint64 // what its commit adds to each counter
	streams int                // that are new, less those forgotten

	rest     []*job // not begun
	saveMark func() // adds the progress of the present batch to layer
	partly   bool   // some of it may have been committed early
}

// requeue returns the jobs that g has not begun to the Inbox.
func (g *group) requeue() {
	b := g.inbox
	b.mu.Lock()
	defer b.mu.Unlock()
	b.jobs, g.rest = slices.Concat(g.rest, b.jobs), nil
}

func (g *group) over() bool {
	return g.layer.bytes > groupBytes || !time.Now().Before(g.end)
}

// run does one job. What it writes goes into g.layer when it succeeds.
func (g *group) run(j *job) {
	switch {
	case j.ctx.Err() != nil:
		j.err = await.Cause(j.ctx) // its caller has gone
	case j.update != nil:
		j.err = g.call(j.update, false)
	default:
		g.batch(j)
	}
}

// call runs fn with a Tx, and takes over its writes if it succeeds.
//
// With yield, the worker serves urgent jobs until fn uses its Tx. A concurrent handler may be
// waiting for a slot that one of them holds.
func (g *group) call(fn func(*Tx) error, yield bool) error {
	tx := &Tx{base: g.base, layers: []*layer{g.layer, newLayer()}}
	var urgent, begun chan struct{}
	if yield {
		urgent, begun = g.inbox.urgent, make(chan struct{})
		tx.begin = func() error {
			begun <- struct{}{}
			return nil
		}
	}
	for done := callWithTx(tx, fn); ; {
		select {
		case <-urgent:
			g.runUrgent()
		case <-begun:
			urgent = nil
		case err := <-done:
			if err == nil {
				g.layer.merge(tx.layers[1])
			}
			return err
		}
	}
}

// callWithTx runs fn in a goroutine of its own, which fn may end (runtime.Goexit), and then ends tx.
// The caller waits for the result.
func callWithTx(tx *Tx, fn func(*Tx) error) <-chan error {
	done := make(chan error, 1)
	go func() {
		err := errors.New("the handler ended its goroutine")
		defer func() {
			if v := recover(); v != nil {
				err = &panicError{fmt.Sprint(v), string(debug.Stack())}
			}
			if tx.over = true; err == nil {
				err = tx.err
			}
			done <- err
		}()
		err = fn(tx)
	}()
	return done
}

type panicError struct{ text, stack string }

func (e *panicError) Error() string { return "the handler panicked: " + e.text }

// batch handles the items of a batch, until one fails or the group is over.
func (g *group) batch(j *job) {
	in, batch := g.inbox, &j.batch
	key := markKey(j.from, batch.Stream)
	m, found, err := g.mark(key)
	j.reply = codec.OutboxReply{Inbox: in.id, Most: in.most()}
	if err != nil {
		if errors.As(err, new(*StoreError)) {
			j.err = err
			return
		}
		j.reply.Verdict = codec.OutboxDamaged
		return
	}
	var oldest []stream
	switch {
	case found:
	case !in.allowsSome(j.ctx):
		// Nothing of it will be handled, so there is nothing to remember: what it says of itself
		// is enough for an answer, by which it gets rid of its messages.
		j.stranger = true
		m.last, j.reply.Inbox = batch.First-1, [16]byte{}
	default:
		if oldest, j.err = g.claimSlot(j.from); j.err != nil {
			return
		}
	}
	defer m.answer(&j.reply)
	if batch.First > m.last+1 {
		j.reply.Verdict = codec.OutboxGap
		return
	}
	if !m.knows(batch) {
		j.reply.Verdict = codec.OutboxDiverged
		return
	}
	saved := m.last
	g.saveMark = func() {
		if m.last == saved || j.stranger {
			return
		}
		m.used = time.Now()
		g.layer.put(markBucket, key, m.encode(key))
		if !found {
			g.streams++
			g.forget(oldest)
		}
		saved, found = m.last, true
	}
	m.forget(batch.Acked)
	seq := batch.First
	for i := range batch.Items {
		it := &batch.Items[i]
		if i > 0 && g.over() || len(m.skipped) >= codec.MaxOutboxItems || !g.item(j, &m, seq, it) {
			break // the sender sends the rest again
		}
		seq += max(it.Skip, 1)
	}
	g.saveMark()
}

// item settles the item of that number, or says in j.reply why not.
func (g *group) item(j *job, m *mark, seq uint64, it *codec.OutboxItem) (settled bool) {
	in := g.inbox
	if it.Skip > 0 {
		last := seq + it.Skip - 1
		if last <= m.last {
			return true
		}
		g.tally[&in.stats.Skipped] += last - m.last
		if it.Reason == codec.SkipLost {
			g.tally[&in.stats.Missed] += last - m.last
			in.quiet.Error("messages that this inbox had acknowledged are missing: its file was replaced by an older one, or it has forgotten their sender",
				slog.String("peer", j.from), slog.Uint64("from", m.last+1), slog.Uint64("to", last))
		}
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
	ctx := timeout.Start(in.ctx, "InboxConfig.HandleTimeout", in.cfg.HandleTimeout)
	defer ctx.Cancel(nil)
	msg := newMessage(j.from, j.batch.Stream, seq, it)
	err := errForbidden
	if !j.stranger && in.allows(j.ctx, it.Topic) {
		err = g.call(func(tx *Tx) error { return in.handler.Handle(ctx, tx, msg) }, in.cfg.Concurrent)
	}
	if err == nil {
		g.tally[&in.stats.Handled]++
		m.last, m.at, m.check = seq, seq, codec.OutboxCheck(it)
		return true
	}
	j.reply.Verdict, j.reply.Text = in.judge(j.from, it.Topic, ctx.Explain(err))
	if errors.Is(err, ErrNever) {
		j.reply.Note = codec.NoteNever
	}
	return false
}

// judge counts and logs why a message was not handled, and returns what its sender is told.
func (b *Inbox) judge(from, topic string, err error) (codec.OutboxVerdict, string) {
	text := strings.ToValidUTF8(err.Error(), "\ufffd")
	switch {
	case err == errForbidden: // as a failure, so that it is set aside in the end and holds up nobody
		b.count(&b.stats.Forbidden, 1)
		b.quiet.Warn("message rejected by the policy", slog.String("peer", from), slog.String("topic", topic))
		return codec.OutboxFailed, text
	case errors.Is(err, ErrNotNow):
		b.count(&b.stats.NotNow, 1)
		return codec.OutboxNotNow, text
	case b.ctx.Err() != nil:
		// It was interrupted: that says nothing of the message.
		return codec.OutboxNotNow, "the inbox is closing"
	default:
		b.count(&b.stats.Failures, 1)
		if p, ok := err.(*panicError); ok {
			b.quiet.Error("handler panicked", slog.String("peer", from), slog.String("topic", topic),
				slog.String("err", p.text), slog.String("stack", p.stack))
		}
		return codec.OutboxFailed, text
	}
}
