package inbox

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// handle runs the handler for a message that names this node, and reports whether it has succeeded.
// Otherwise j has the verdict, or the run that goes on without the worker.
func (g *sharedCommit) handle(j *op, seq uint64, it *codec.OutboxItem) (handled bool) {
	b := g.inbox
	r := &run{key: watermarkKey(j.from, j.batch.Stream), from: j.from, topic: it.Topic, seq: seq, expires: expiryOf(it, j.arrived), maxOutput: it.MaxOutput}
	if _, last := b.runs.find(r.key); last != nil && last.seq == seq && last.result != resultHandled {
		j.setVerdict(last.result) // the request that began it had ended
		return false
	}
	if j.collecting {
		return false
	}
	if err := b.beginRun(context.Background(), r); err != nil {
		j.setVerdict(codec.OutboxResult{State: codec.AttemptNotBegun, Text: err.Error()})
		return false
	}

	// The handler of a concurrent Inbox leaves the worker if it is slow and has not used its Tx.
	// Other senders then go on, and so do the commits of jobs whose slot it may be waiting for.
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
	returned := callWithTx(&tx.Tx, func(tx *Tx) error { return b.handler(r.ctx, tx, msg) })
	for {
		select {
		case <-claimed:
			slow = nil
		case <-slow:
			close(left)
			j.running = r
			r.hasLeft.Store(true)
			check := codec.OutboxCheck(it)
			go func() { // counted in runs.handlers
				b.finishRun(r, b.commitAlone(r, tx, check, <-returned))
				await.Signal(b.wake) // for the streamed batches that are parked for r
			}()
			return false
		case err := <-returned:
			if err != nil {
				result := b.judge(r, err)
				b.finishRun(r, result)
				j.setVerdict(result)
				return false
			}
			g.layer.merge(tx.layers[1])
			if out := b.outputFor(seq, r.maxOutput, tx.result); out != nil {
				b.writeOutput(&Tx{base: g.base, layers: []*layer{g.layer}}, r.key, out)
				j.addOutput(out)
			}
			b.finishRun(r, resultHandled)
			return true
		}
	}
}

// setVerdict puts the result of a handler that has not succeeded into the reply.
func (j *op) setVerdict(result codec.OutboxResult) {
	j.reply.Verdict, j.reply.Note, j.reply.Text = codec.OutboxNotNow, result.Note, result.Text
	j.reply.Pause = result.Pause
	if result.State == codec.AttemptFailed {
		j.reply.Verdict = codec.OutboxFailed
	}
}

var errWatermarkMoved = errors.New("the sender's recorded position has changed")

// commitAlone ends the transaction of a handler that has left the worker and returned err.
func (b *Inbox) commitAlone(r *run, tx *deferredTx, check uint32, err error) codec.OutboxResult {
	defer tx.rollback()
	if err != nil {
		return b.judge(r, err)
	}
	b.runs.claimCommit(r) // even one that was given up may commit: no other node gets this message
	out := b.outputFor(r.seq, r.maxOutput, tx.result)
	err = tx.commit(func(tx *Tx) error {
		m, err := decodeWatermark(r.key, tx.Get(watermarkBucket, []byte(r.key)))
		if err != nil || m.last+1 != r.seq { // an earlier commit has failed, or the sender was forgotten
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

// callWithTx is goWithTx for a caller that waits for the result.
func callWithTx(tx *Tx, fn func(*Tx) error) <-chan error {
	done := make(chan error, 1)
	goWithTx(tx, fn, func(err error) { done <- err })
	return done
}

// goWithTx runs fn in a goroutine of its own, which fn may end (runtime.Goexit). That goroutine then ends tx,
// and passes the result to then.
func goWithTx(tx *Tx, fn func(*Tx) error, then func(error)) {
	go func() {
		err := errors.New("the handler exited its goroutine")
		defer func() {
			if v := recover(); v != nil {
				err = &panicError{fmt.Sprint(v), string(debug.Stack())}
			}
			tx.over = true
			if err == nil {
				err = tx.err
			}
			then(err)
		}()
		err = fn(tx)
	}()
}

type panicError struct{ text, stack string }

func (e *panicError) Error() string { return "the handler panicked: " + e.text }
