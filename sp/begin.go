package sp

import (
	"encoding/binary"
	"math"

	"github.com/parley-mesh/parley/internal/flush"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Recipient is notified once of the outcome of a request queued by [RequestConn.Begin]. Its methods must not
// block.
//
// Deprecated:
// Internal to Parley. Use [RequestConn.Do].
type Recipient interface {
	// Replied is called with the reply, on the goroutine that reads the connection. That goroutine flushes b
	// afterward. Replied must not retain reply.
	Replied(reply []byte, b *flush.Batch)

	// Failed is called when the request fails, while the connection's lock is held. The Recipient must call
	// [Begun.Err] afterward, but not from within Failed.
	Failed()
}

// Begun holds the state of an asynchronous request started by [RequestConn.Begin]. It may be reused once
// Recipient.Replied or [Begun.Err] has been called.
//
// Deprecated:
// Internal to Parley. Use [RequestConn.Do].
type Begun struct {
	conn *RequestConn
	call pendingCall
	to   Recipient
	size int  // of the body
	lent bool // the connection uses the memory of the body
}

// Begin queues an asynchronous request with no deadline, and reports the outcome to the given Recipient. If
// the request cannot be queued without blocking, Begin does nothing and returns false. Otherwise, the caller
// must call [RequestConn.Flush] to send it.
//
// The request consists of head followed by body. head is copied and should be small. body must not be modified
// until q can be reused.
//
// Deprecated:
// Internal to Parley. Use [RequestConn.Do].
func (r *RequestConn) Begin(q *Begun, head, body []byte, to Recipient) bool {
	if len(head)+len(body) > r.c.cfg.MaxMessage {
		return false
	}
	r.mu.Lock() // until q is complete, since its reply may come at once
	defer r.mu.Unlock()
	if r.ended.Load() || r.c.ended() || r.inFlight >= r.c.cfg.InFlight || r.onCapacity != nil {
		return false
	}
	c := &q.call
	q.conn, q.to, q.size = r, to, len(body)
	c.begun, c.due, c.err = q, math.MaxInt64, nil
	r.inFlight++
	r.registerLocked(c)

	var id [wire.WordSize]byte
	binary.BigEndian.PutUint32(id[:], c.id)
	end, lent := r.c.pipe.out.TryLend(id[:], head, body)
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

// Flush writes the requests that [RequestConn.Begin] has queued. It never blocks on the peer.
//
// Deprecated:
// Internal to Parley. Use [RequestConn.Do].
func (r *RequestConn) Flush() { r.c.pipe.out.Flush() }

// Abandon fails the request with cause, unless it has already finished. A reply that arrives later is dropped.
func (q *Begun) Abandon(cause error) {
	r := q.conn
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.removeLocked(&q.call) {
		r.finish(&q.call, cause)
	}
}

// Err returns the error of a failed request, as [RequestConn.Request] would. After Err returns, the connection
// no longer uses the request's body.
func (q *Begun) Err() error {
	q.reclaim()
	return callError("request to", q.conn.c.url, q.conn.withTransit(q.call.err, &q.call, q.size))
}

// replied passes on the reply. The caller holds the read token.
func (q *Begun) replied(reply []byte) {
	q.reclaim()
	q.conn.c.pipe.in.Widen()
	q.to.Replied(reply, &q.conn.batch)
}

func (q *Begun) reclaim() {
	if q.lent {
		q.conn.c.pipe.out.Reclaim(q.call.endOffset.Load(), 0)
	}
}
