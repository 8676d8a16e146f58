package sp

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/queue"
)

// This file lets a socket that stops finish the connections whose peers may have its header, and so may be sending.

// connectLingering is like connect, but a handshake that has begun goes on for a while after ctx ends.
func (d *dialing) connectLingering(ctx context.Context, set *settings) (*link, error) {
	d.s.countFinishing(1) // before the look at ctx, so that a Shutdown cannot miss it
	defer d.s.countFinishing(-1)
	if ctx.Err() != nil {
		return nil, await.Cause(ctx)
	}
	connecting := ctx
	if d.addr.foreign { // its transport exchanges the headers
		longer, cancel := d.s.lingerAfter(ctx, lingerTime)
		defer cancel()
		connecting = longer
	}
	conn, roundTrip, err := set.dialConn(connecting, d.addr)
	if err != nil {
		return nil, err
	}
	greeting, cancel := d.s.lingerAfter(ctx, lingerTime+handshakeTrips*roundTrip)
	defer cancel()
	p, err := set.dialedPipe(greeting, conn, d.addr.rest, roundTrip)
	if err != nil {
		return nil, err
	}
	l, err := d.s.add(p, d)
	if err == nil && d.ctx.Err() != nil && !d.s.isDraining() { // drop may have come too early for it
		l.retire()
	}
	return l, err
}

func (s *Socket) countFinishing(change int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finishing += change
	s.changed.Notify()
}

// awaitHandshakes waits for the handshakes of role.finishesHandshakes. It returns false if ctx ends or the socket closes first.
func (s *Socket) awaitHandshakes(ctx context.Context) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed.Await(&s.mu, ctx.Done(), s.closing, func() bool { return s.finishing == 0 })
}

// lingerAfter returns a context for making a link of a connection whose peer may be sending already.
// Once ctx has ended, it lasts until the delay is over or the socket closes.
func (s *Socket) lingerAfter(ctx context.Context, delay time.Duration) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		queue.Wait(longer, s.closing, delay)
		cancel(context.Cause(ctx))
	})
	return longer, func() {
		stop()
		cancel(nil)
	}
}
