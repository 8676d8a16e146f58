package sp

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// One goroutine at a time reads a RequestConn's replies: the holder of the read token. The caller of a
// lone request holds it until its reply arrives. Otherwise the background reader does, while requests
// are outstanding, and again after idleTime to notice the connection's end. After Begin it stays.

// A connection goes unread for one to two idleTime at most.
const idleTime = 50 * time.Millisecond

// contextWatch interrupts the reader when a context ends. It identifies the context by its channel,
// because contexts need not be comparable. The context of two calls in a row stays registered.
type contextWatch struct {
	done           <-chan struct{} // of the last call that read
	stop           func() bool     // nil: not registered any more
	keepRegistered bool
}

// readAsCaller reads until c is finished or ctx ends, and leaves the result in c.err. It returns false
// if another goroutine reads.
func (r *RequestConn) readAsCaller(c *pendingCall, ctx context.Context) bool {
	r.mu.Lock()
	if r.reading || r.ended.Load() {
		r.mu.Unlock()
		return false
	}
	r.reading = true
	r.watchContextLocked(ctx)
	r.mu.Unlock()
	if !r.callerRead.Load() {
		r.callerRead.Store(true)
	}
	in := r.c.pipe.in
	for {
		select {
		case <-c.done:
			r.passToken()
			return true
		default:
		}
		if ctx.Err() != nil && r.forget(c) {
			c.err = await.Cause(ctx)
			r.passToken()
			return true
		}
		err := r.readOne()
		switch {
		case err == nil:
		case errors.Is(err, stream.ErrInterrupted):
			in.Resume() // the loop checks for the reason
		default:
			r.c.pipe.abort(err)
			r.passToken()
			return false
		}
	}
}

// watchContextLocked makes the end of ctx interrupt the reader. The caller holds mu.
func (r *RequestConn) watchContextLocked(ctx context.Context) {
	done := ctx.Done()
	again := done == r.watched.done
	if done == nil || again && r.watched.stop != nil {
		return
	}
	r.unwatchContextLocked()
	r.watched = contextWatch{done, context.AfterFunc(ctx, r.c.pipe.in.Interrupt), again}
}

// unwatchContextLocked ends what watchContextLocked began. The caller holds mu.
func (r *RequestConn) unwatchContextLocked() {
	if r.watched.stop != nil {
		r.watched.stop()
		r.watched.stop = nil
	}
}

// passToken ends a caller's reading, and wakes the background reader if it has work.
func (r *RequestConn) passToken() {
	r.mu.Lock()
	if !r.watched.keepRegistered {
		r.unwatchContextLocked()
	}
	r.reading = r.inFlight > 0 || r.awaitsNotice || r.c.pipe.hasEnded()
	more := r.reading
	r.mu.Unlock()
	if more {
		r.readToken <- struct{}{}
	} else if r.idleArmed.CompareAndSwap(false, true) {
		r.idle.Reset(idleTime)
	}
}

// checkIdle wakes the background reader when no caller has read lately.
func (r *RequestConn) checkIdle() {
	if r.callerRead.Swap(false) {
		r.idle.Reset(idleTime)
		return
	}
	r.idleArmed.Store(false)
	r.wakeReader()
}

// wakeReader passes the token to the background reader, unless a goroutine holds it.
func (r *RequestConn) wakeReader() {
	r.mu.Lock()
	free := !r.reading
	r.reading = true
	r.mu.Unlock()
	if free {
		r.readToken <- struct{}{}
	}
}

// read is the background reader. It ends with the connection and fails the outstanding calls.
func (r *RequestConn) read() {
	defer r.failOutstanding()
	r.readLateHeader()
	for {
		select {
		case <-r.readToken:
		case <-r.c.done:
			r.mu.Lock()
			others := r.reading
			r.reading = true
			r.mu.Unlock()
			if others {
				<-r.readToken // the caller that reads sees the end, too, and passes
			}
			return
		}
		for again := true; again; again = !r.parkReader() {
			if err := r.readBatch(); err != nil {
				r.c.pipe.abort(err)
				return
			}
		}
	}
}

// readBatch delivers the replies of one read, and writes their callers' next requests together.
func (r *RequestConn) readBatch() error {
	in, out := r.c.pipe.in, r.c.pipe.out
	frame, own, err := in.Next()
	for errors.Is(err, stream.ErrInterrupted) {
		in.Resume()
		frame, own, err = in.Next()
	}
	if err != nil {
		return err
	}
	out.Collecting.Store(true)
	for err = r.deliver(frame, own, r.chain.enabled); err == nil && in.Ready(); {
		if frame, own, err = in.Next(); err == nil {
			err = r.deliver(frame, own, r.chain.enabled)
		}
	}
	r.batch.Flush()
	if r.answeredCaller {
		r.answeredCaller = false
		r.chain.run()
	}
	out.Collecting.Store(false)
	out.Flush()
	return err
}

// parkReader gives up the read token, unless a reply or notice is due.
func (r *RequestConn) parkReader() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.inFlight > 0 || r.awaitsNotice || r.staysReading {
		return false
	}
	r.c.pipe.in.ReleaseBuffers()
	r.reading = false
	if r.idleArmed.CompareAndSwap(false, true) {
		r.idle.Reset(idleTime)
	}
	return true
}

// readOne reads one reply and gives it to its call.
func (r *RequestConn) readOne() error {
	frame, own, err := r.c.pipe.in.Next()
	if err != nil {
		return err
	}
	err = r.deliver(frame, own, false)
	r.batch.Flush()
	return err
}

// deliver gives a reply to its call.
func (r *RequestConn) deliver(frame []byte, own, chained bool) error {
	if len(frame) < wire.WordSize || frame[0]&wire.IDBit == 0 {
		return r.takeNotice(frame)
	}
	if r.complete(binary.BigEndian.Uint32(frame), frame[wire.WordSize:], own, chained) {
		r.c.pipe.in.Keep()
	}
	return nil
}

// complete gives a reply to its call; each id is answered once. A reply to a call that
// was given up is counted and dropped. It reports whether the reply's own memory was
// passed on.
func (r *RequestConn) complete(id uint32, reply []byte, own, chained bool) (kept bool) {
	r.mu.Lock()
	c := r.calls[id&uint32(len(r.calls)-1)]
	if c == nil || c.id != id {
		r.mu.Unlock()
		r.c.stats.lateReplies.Add(1)
		return false
	}
	r.removeLocked(c)
	r.mu.Unlock()
	// No other goroutine can finish c now.
	if c.begun != nil {
		c.begun.replied(reply)
		return false
	}
	r.answeredCaller = true
	if kept = own && cap(c.reply) == 0; kept {
		c.reply = reply
	} else {
		c.reply = append(c.reply, reply...)
	}
	if chained && !own && !c.unattended && c.endOffset.Load() != 0 { // a caller that is still writing would hold up the chain
		r.chain.add(c)
	} else {
		r.finish(c, nil)
	}
	return kept
}

// Callers whose replies came together wake each other in turn, so they stay on one CPU and their
// next requests leave in one write. Woken at once, half of them move to another CPU. On two CPUs
// the chain gives 1.3 to 1.5 times the requests. It is not used on more, where it is unmeasured.
const (
	chainCPUs = 2
	chainTime = 20 * time.Millisecond // the longest pause in reading, when callers compute for long
)

// wakeChain links answered calls. Only the goroutine that reads replies uses it.
type wakeChain struct {
	enabled     bool
	first, last *pendingCall
	end         *pendingCall // stands for the reading goroutine
	timer       *time.Timer
}

func (w *wakeChain) add(c *pendingCall) {
	if w.first == nil {
		w.first = c
	} else {
		w.last.next = c
	}
	w.last = c
}

// run lets the answered callers run. Most have queued their next request when it returns.
func (w *wakeChain) run() {
	if w.first == nil {
		runtime.Gosched()
		return
	}
	if w.end == nil {
		w.end, w.timer = &pendingCall{done: make(chan struct{}, 1)}, time.NewTimer(chainTime)
	}
	w.timer.Reset(chainTime)
	w.add(w.end)
	w.first.done <- struct{}{}
	w.first, w.last = nil, nil
	select {
	case <-w.end.done:
		w.timer.Stop()
	case <-w.timer.C:
		w.end = nil // the chain still signals it
	}
}

var errUnacknowledged = fmt.Errorf("%w: TCP got no acknowledgement for the request", ErrConnectionLost)

// eachUnacknowledged calls f, with mu held, for each outstanding request that ends among the pending bytes.
// Those include what TLS adds, so f may also get the requests just before them.
func (r *RequestConn) eachUnacknowledged(f func(*pendingCall)) {
	progress, end := r.c.pipe.progressAndEnd()
	acknowledged := end - min(uint64(progress.Pending), end)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ended.Load() {
		return
	}
	for _, c := range r.calls {
		if c != nil && c.endOffset.Load() > acknowledged {
			f(c)
		}
	}
}
