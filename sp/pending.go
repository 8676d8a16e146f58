package sp

import (
	"context"
	"math"
)

// Pending is a request that [RequestConn.Start] has queued. One goroutine at a time may use it, and must
// call Result once.
// It is for Parley's own packages.
type Pending struct {
	conn *RequestConn
	call call
	lent bool // the connection uses the memory of the request's body
}

// Start queues a request behind the earlier ones, and does not wait for its reply. ctx bounds only the wait
// for room. The body must not change until Result. An error matches ErrNotSent.
// It is for Parley's own packages.
func (r *RequestConn) Start(ctx context.Context, head, body []byte) (*Pending, error) {
	p := &Pending{conn: r, call: call{due: math.MaxInt64, done: make(chan struct{}), unattended: true}}
	if err := p.start(ctx, &Exchange{Head: head, Body: body}); err != nil {
		return nil, &callError{"request to", r.c.url, err}
	}
	return p, nil
}

func (p *Pending) start(ctx context.Context, x *Exchange) error {
	r, c := p.conn, &p.call
	if err := r.check(ctx, x); err != nil {
		return err
	}
	alone, err := r.open(ctx, c)
	if err != nil {
		return err
	}
	p.lent, err = r.write(ctx, c, x, alone)
	if err != nil {
		r.forget(c)
		return err
	}
	r.wakeReader() // no caller waits that could read the reply
	return nil
}

// Done is closed when the reply has arrived or the connection has ended.
func (p *Pending) Done() <-chan struct{} { return p.call.done }

// Failed reports whether the connection has ended without a reply.
func (p *Pending) Failed() bool {
	select {
	case <-p.call.done:
		return p.call.err != nil
	default:
		return false
	}
}

// Result returns the reply, or an error of [RequestConn.Request]. Before Done it abandons the request, and
// returns context.Canceled.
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
		return nil, &callError{"request to", r.c.url, c.err}
	}
	return c.reply, nil
}
