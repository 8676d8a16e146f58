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

// One goroutine at a time reads a RequestConn's replies; it is said to hold the read token. If just one request is
// outstanding, its caller reads. Otherwise a background goroutine reads. That goroutine also takes over after idleTime,
// to detect a closed connection, and reads permanently once Begin is in use.

// idleTime is the interval of checkIdle. A connection goes unread for at most twice this time.
const idleTime = 50 * time.Millisecond

// contextWatch interrupts the reader when a context is done. It identifies the context by its Done channel, because
// contexts need not be comparable. If two consecutive calls use the same context, it stays registered for later calls.
type contextWatch struct {
	done           <-chan struct{} // Done channel of the latest reading caller's context
	stop           func() bool     // nil if the context is not registered
	keepRegistered bool
}

// readAsCaller reads replies on the caller's goroutine until c has finished or ctx is done, and leaves the result in
// c.err. It returns false if another goroutine is reading, or the connection fails.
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
			in.Resume()
		default:
			r.c.pipe.abort(err)
			r.passToken()
			return false
		}
	}
}

// watchContextLocked arranges for the reader to be interrupted when ctx is done. The caller holds mu.
func (r *RequestConn) watchContextLocked(ctx context.Context) {
	done := ctx.Done()
	again := done == r.watched.done
	if done == nil || again && r.watched.stop != nil {
		return
	}
	r.unwatchContextLocked()
	r.watched = contextWatch{done, context.AfterFunc(ctx, r.c.pipe.in.Interrupt), again}
}

func (r *RequestConn) unwatchContextLocked() {
	if r.watched.stop != nil {
		r.watched.stop()
		r.watched.stop = nil
	}
}

// passToken releases a caller's read token, and passes it to the background reader if there is more to read.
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

func (r *RequestConn) checkIdle() {
	if r.callerRead.Swap(false) {
		r.idle.Reset(idleTime)
		return
	}
	r.idleArmed.Store(false)
	r.wakeReader()
}

func (r *RequestConn) wakeReader() {
	r.mu.Lock()
	free := !r.reading
	r.reading = true
	r.mu.Unlock()
	if free {
		r.readToken <- struct{}{}
	}
}

// read is the background reader. When the connection closes, it fails the outstanding calls and exits.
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
				<-r.readToken // wait for the reading caller to notice the close and pass the token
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

// A batch of replies wakes at most a third of the waiting callers, or minBatch if that is more. The peer then handles
// their next requests while this process handles the remaining replies. In one batch, all requests would travel
// together, and each process would be idle for half of the time.
const (
	batchesInFlight = 3
	minBatch        = 20
)

// readBatch delivers replies from one read. It then flushes, in one write, the requests that the woken callers have
// queued.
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
	r.woken = 0
	limit := max(r.InFlight()/batchesInFlight, minBatch)
	for err = r.deliver(frame, own); err == nil && in.Ready() && r.woken < limit; {
		if frame, own, err = in.Next(); err == nil {
			err = r.deliver(frame, own)
		}
	}
	r.batch.Flush()
	if r.woken > 0 {
		runtime.Gosched()
	}
	out.Collecting.Store(false)
	out.Flush()
	return err
}

// parkReader releases the read token and returns true, unless the background reader must keep reading.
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

func (r *RequestConn) readOne() error {
	frame, own, err := r.c.pipe.in.Next()
	if err != nil {
		return err
	}
	err = r.deliver(frame, own)
	r.batch.Flush()
	return err
}

func (r *RequestConn) deliver(frame []byte, own bool) error {
	frame = r.cutStamp(frame)
	if len(frame) < wire.WordSize || frame[0]&wire.IDBit == 0 {
		return r.handleNotice(frame)
	}
	if r.complete(binary.BigEndian.Uint32(frame), frame[wire.WordSize:], own) {
		r.c.pipe.in.Keep()
	}
	return nil
}

// complete finishes the call with the given ID. A reply to an abandoned or already answered call is counted and
// dropped. own means that the call may retain reply without copying it, and kept reports whether it did.
func (r *RequestConn) complete(id uint32, reply []byte, own bool) (kept bool) {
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
	r.woken++
	if kept = own && cap(c.reply) == 0; kept {
		c.reply = reply
	} else {
		c.reply = append(c.reply, reply...)
	}
	r.finish(c, nil)
	return kept
}

var errUnacknowledged = fmt.Errorf("%w: TCP got no acknowledgement for the request", ErrConnectionLost)

// eachUnacknowledged calls f, with mu held, for each outstanding request that TCP has not completely acknowledged. With
// TLS, f may also be called for the last few acknowledged requests, because the kernel's byte count includes TLS
// overhead.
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
