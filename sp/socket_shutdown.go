package sp

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/queue"
)

// Shutdown closes the socket gracefully. It withdraws the offered names, stops dialing and accepting, writes
// the queued messages, and closes. Messages that arrive in the meantime are dropped and counted. If the role
// documents its own Shutdown, this method behaves as described there.
//
// If ctx is done first, Shutdown closes the socket without waiting, and the error matches the context's cause.
// A Publisher, Peer, Bus or Star reports unwritten messages in a *DrainError.
func (s *Socket) Shutdown(ctx context.Context) error {
	switch {
	case s.role.shutdown != nil:
		return s.role.shutdown(ctx)
	case s.role.sends:
		return s.shutdownSender(ctx)
	}
	return s.shutdownLinks(ctx)
}

func (s *Socket) shutdownLinks(ctx context.Context) error {
	if s.role.serves && s.withdraw(s.listening) {
		s.letGo(ctx) // waits for the followers to learn of the withdrawal
	}
	s.stopReceiving()
	if !s.awaitHandshakes(ctx) && !s.isClosing() {
		s.abort()
		return fmt.Errorf("sp: shutdown of %s: connections were still being established: %w", s.label(), await.Cause(ctx))
	}
	for _, l := range s.snapshot() {
		select {
		case <-l.done:
		case <-s.closing:
			return s.Close()
		case <-ctx.Done():
			left := "not all peers have closed their connections"
			if n := s.Stats().Handling; n > 0 {
				left = fmt.Sprintf("%d messages still being handled", n)
			}
			s.abort()
			return fmt.Errorf("sp: shutdown of %s: %s: %w", s.label(), left, await.Cause(ctx))
		}
	}
	_ = s.Close()
	if n := s.unreadConns.Load(); n > 0 {
		return callError("shutdown of", s.label(), fmt.Errorf("%w: %d peers sent more than could be handled within %v; the rest is lost", ErrConnectionLost, n, lingerTime))
	}
	return nil
}

func (s *Socket) stopReceiving() {
	s.beginDraining()
	for _, l := range s.snapshot() {
		l.in.Interrupt() // a blocked reader would otherwise accept one more message
	}
	s.closeListeners()
}

// withdrawalTimeout is how long to wait for followers to learn of a withdrawal. Gossip takes about a second.
const withdrawalTimeout = 2 * time.Second

// goUnlessDraining starts a goroutine that Close waits for. It returns false instead if the shutdown has started.
func (s *Socket) goUnlessDraining(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isDraining() {
		return false
	}
	s.wg.Go(f)
	return true
}

func (s *Socket) beginShutdown() {
	s.beginDraining()
	s.closeListeners()
}

func (s *Socket) beginDraining() {
	s.drainOnce.Do(func() {
		s.mu.Lock() // so that goUnlessDraining starts no goroutine after this
		s.drains.Store(true)
		close(s.draining)
		s.mu.Unlock()
		s.stopDialing()
		if s.role.onShutdown != nil {
			s.role.onShutdown()
		}
	})
}

func (s *Socket) closeListeners() {
	s.withdraw(s.listening) // also waits for any Listen in progress
	for _, l := range s.listening() {
		l.close()
	}
}

// abort closes the listeners and connections immediately, without waiting for their goroutines.
func (s *Socket) abort() {
	s.closeOnce.Do(func() {
		s.mu.Lock() // so that register adds no connection after this
		s.closes.Store(true)
		s.mu.Unlock()
		close(s.closing)
		s.beginShutdown()
		s.cancel(ErrClosed)
		for _, l := range s.snapshot() {
			_ = l.pipe.Close()
		}
	})
}

// Close withdraws the offered names, closes all connections immediately and waits for their goroutines to
// exit. It always returns nil and may be called more than once.
func (s *Socket) Close() error {
	s.abort()
	s.wg.Wait()
	if s.role.loseKept != nil {
		s.role.loseKept()
	}
	return nil
}

// The code below lets handshakes in progress finish during a shutdown, because their peers may already be sending.

// connectLingering is like connect, but lets a handshake in progress continue for a while after ctx is done.
func (d *dialing) connectLingering(ctx context.Context, set *settings) (*link, error) {
	d.s.countFinishing(1) // must precede the check of ctx, so that Shutdown cannot miss this dial
	defer d.s.countFinishing(-1)
	if ctx.Err() != nil {
		return nil, await.Cause(ctx)
	}
	connecting := ctx
	if d.addr.foreign { // a mangos transport exchanges the headers during the dial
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
	if err == nil && d.ctx.Err() != nil && !d.s.isDraining() { // the address may have been dropped before the connection was added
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

func (s *Socket) awaitHandshakes(ctx context.Context) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed.Await(&s.mu, ctx.Done(), s.closing, func() bool { return s.finishing == 0 })
}

// lingerAfter returns a context that outlives ctx by delay, or until the socket is closed. It is used to finish setting
// up a connection whose peer may already be sending.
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

// stopListening closes the TCP and TLS listeners. Existing connections stay open, so a server can wait for its
// last clients.
func (s *Socket) stopListening() {
	for _, l := range s.listening() {
		if !l.foreign {
			l.stopAccepting()
		}
	}
}

// letGo calls stopListening and waits for the accepted connections to close. It waits for at most two
// seconds or half of the time remaining in ctx, and returns early if the socket is closed.
func (s *Socket) letGo(ctx context.Context) {
	ctx, cancel := await.Share(ctx, 0.5)
	defer cancel()
	ctx, cancel = context.WithTimeout(ctx, withdrawalTimeout)
	defer cancel()
	for s.stopListening(); slices.ContainsFunc(s.listening(), (*listener).isUsed) && ctx.Err() == nil && !s.isClosing(); {
		queue.Wait(ctx, s.closing, withdrawalTimeout/200)
	}
}
