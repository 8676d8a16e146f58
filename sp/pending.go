package sp

import (
	"context"
	"math"
)

// Pending is a request that was queued by [RequestConn.Start] or [RequestConn.Run]. It is not safe for
// concurrent use. The caller must call Result exactly once.
//
// Deprecated:
// Internal to Parley. Use [RequestConn.Do], from several goroutines for concurrent requests.
type Pending struct {
	conn *RequestConn
	call pendingCall
	lent bool // the connection uses the memory of the request's body
}

// Start queues a request after any earlier ones, and returns without waiting for the reply. ctx limits only
// the wait for queue space. body must not be modified until [Pending.Result] returns. Any error matches
// ErrNotSent.
//
// Deprecated:
// Internal to Parley. Use [RequestConn.Do], from several goroutines for concurrent requests.
func (r *RequestConn) Start(ctx context.Context, head, body []byte) (*Pending, error) {
	p, _, err := r.start(ctx, &Exchange{Head: head, Body: body})
	if err != nil {
		return nil, callError("request to", r.c.url, err)
	}
	r.wakeReader() // no caller waits that could read the reply
	return p, nil
}

// Run is like [RequestConn.Start], but blocks until the request has finished or ctx is done. If no other
// request is outstanding, the calling goroutine reads the reply itself, which avoids a goroutine handoff.
//
// Deprecated:
// Internal to Parley. Use [RequestConn.Do], from several goroutines for concurrent requests.
func (r *RequestConn) Run(ctx context.Context, head, body []byte) (*Pending, error) {
	p, alone, err := r.start(ctx, &Exchange{Head: head, Body: body})
	if err != nil {
		return nil, callError("request to", r.c.url, err)
	}
	if err := r.await(ctx, &p.call, alone); !p.isDone() {
		r.finish(&p.call, err) // await has abandoned it
	}
	return p, nil
}

func (r *RequestConn) start(ctx context.Context, x *Exchange) (p *Pending, alone bool, err error) {
	if err := r.check(ctx, x); err != nil {
		return nil, false, err
	}
	p = &Pending{conn: r, call: pendingCall{due: math.MaxInt64, done: make(chan struct{}), unattended: true}}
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
func (p *Pending) Done() <-chan struct{} { return p.call.done }

func (p *Pending) isDone() bool {
	select {
	case <-p.call.done:
		return true
	default:
		return false
	}
}

// Failed reports whether the request has finished without a reply.
func (p *Pending) Failed() bool { return p.isDone() && p.call.err != nil }

// Result returns the reply, or one of the errors of [RequestConn.Request]. If the request has not finished
// yet, Result abandons it and returns an error that matches context.Canceled.
func (p *Pending) Result() ([]byte, error) {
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
