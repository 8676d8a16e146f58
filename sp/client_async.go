package sp

import (
	"context"
	"math"
	"time"

	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// asyncRequest implements wiring.AsyncRequest.
type asyncRequest struct {
	conn *RequestConn
	call pendingCall
	to   wiring.Recipient
	size int  // body size in bytes
	lent bool // the connection references the caller's body instead of a copy
}

// Begin queues an asynchronous request, and reports the outcome to the given Recipient. If the request cannot
// be queued without blocking, Begin does nothing and returns false. Otherwise, the caller must call Flush to
// send it. A positive patience is a timeout that restarts as in DoPatiently.
//
// The request consists of head followed by body. head is copied and should be small. body must not be modified
// until the request in state can be reused.
func (a requestAPI) Begin(state *wiring.AsyncRequest, head, body []byte, patience time.Duration, to wiring.Recipient) bool {
	if *state == nil {
		*state = new(asyncRequest)
	}
	r, q := a.r, (*state).(*asyncRequest)
	if len(head)+len(body) > r.c.cfg.MaxMessage {
		return false
	}
	r.mu.Lock() // held until q is initialized, because the reply may arrive immediately
	defer r.mu.Unlock()
	if r.ended.Load() || r.c.ended() || r.inFlight >= r.c.cfg.InFlight || r.onCapacity != nil {
		return false
	}
	c := &q.call
	q.conn, q.to, q.size = r, to, len(body)
	c.begun, c.due, c.err = q, math.MaxInt64, nil
	r.inFlight++
	r.registerLocked(c)
	c.progressTimeout, c.sampled = patience, false
	if patience > 0 {
		c.due = int64(time.Since(r.began) + patience)
		if c.due < r.due {
			r.expireAtLocked(c.due)
		}
		r.startSamplingLocked()
	}

	header := r.appendHeader(make([]byte, 0, stampSize+wire.WordSize), c.id)
	end, lent := r.c.pipe.out.TryLend(header, head, body)
	if end == 0 {
		r.removeLocked(c)
		return false
	}
	c.endOffset.Store(end)
	q.lent, r.staysReading = lent, true
	if !r.reading {
		r.reading = true
		r.readToken <- struct{}{}
	}
	return true
}

// Flush writes the requests that Begin has queued. It never blocks on the peer.
func (a requestAPI) Flush() { a.r.c.pipe.out.Flush() }

// Abandon fails the request with cause, unless it has already finished. A reply that arrives later is dropped.
func (q *asyncRequest) Abandon(cause error) {
	r := q.conn
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.removeLocked(&q.call) {
		r.finish(&q.call, cause)
	}
}

// Err returns the error of a failed request, as [RequestConn.Request] would. After Err returns, the connection
// no longer uses the request's body.
func (q *asyncRequest) Err() error {
	q.reclaim()
	return callError("request to", q.conn.c.url, q.conn.withTransit(q.call.err, &q.call, q.size))
}

// replied passes the reply to the Recipient. Only the goroutine that is reading the connection may call it.
func (q *asyncRequest) replied(reply []byte) {
	q.reclaim()
	q.conn.c.pipe.in.Widen()
	q.to.Replied(reply, &q.conn.batch)
}

func (q *asyncRequest) reclaim() {
	if q.lent {
		q.conn.c.pipe.out.Reclaim(q.call.endOffset.Load(), 0)
	}
}

// queuedRequest implements wiring.PendingRequest.
type queuedRequest struct {
	conn *RequestConn
	call pendingCall
	lent bool // the connection references the caller's body instead of a copy
}

// Start queues a request after any earlier ones. ctx limits the wait for queue space. body must not be modified until
// the request's Result returns. Any error matches ErrNotSent.
//
// With waits, Start also blocks until the request has finished or ctx is done. If no other request is outstanding, the
// calling goroutine then reads the reply itself, which avoids a goroutine handoff.
func (a requestAPI) Start(ctx context.Context, head, body []byte, waits bool) (wiring.PendingRequest, error) {
	r := a.r
	p, alone, err := r.start(ctx, &Exchange{Head: head, Body: body})
	if err != nil {
		return nil, callError("request to", r.c.url, err)
	}
	if !waits {
		r.wakeReader() // no caller is waiting that could read the reply
	} else if err := r.await(ctx, &p.call, alone); !p.isDone() {
		r.finish(&p.call, err) // await has abandoned the call
	}
	return p, nil
}

func (r *RequestConn) start(ctx context.Context, x *Exchange) (p *queuedRequest, alone bool, err error) {
	if err := r.check(ctx, x); err != nil {
		return nil, false, err
	}
	p = &queuedRequest{conn: r, call: pendingCall{due: math.MaxInt64, done: make(chan struct{}), unattended: true}}
	alone, err = r.open(ctx, &p.call)
	if err != nil {
		return nil, false, err
	}
	p.lent, err = r.write(ctx, &p.call, x, alone)
	if err != nil {
		r.forget(&p.call)
		return nil, false, err
	}
	return p, alone, nil
}

// Done returns a channel that is closed when the reply has arrived or the connection has closed.
func (p *queuedRequest) Done() <-chan struct{} { return p.call.done }

func (p *queuedRequest) isDone() bool {
	select {
	case <-p.call.done:
		return true
	default:
		return false
	}
}

// Failed reports whether the request has finished without a reply.
func (p *queuedRequest) Failed() bool { return p.isDone() && p.call.err != nil }

// Result returns the reply, or one of the errors of [RequestConn.Request]. If the request has not finished
// yet, Result abandons it and returns an error that matches context.Canceled.
func (p *queuedRequest) Result() ([]byte, error) {
	r, c := p.conn, &p.call
	if r.forget(c) {
		r.finish(c, context.Canceled)
	}
	<-c.done
	if p.lent {
		r.c.pipe.out.Reclaim(c.endOffset.Load(), 0)
	}
	if c.err != nil {
		return nil, callError("request to", r.c.url, c.err)
	}
	return c.reply, nil
}
