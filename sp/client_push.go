package sp

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// PushConn sends one-way messages to one peer over a single connection (SP PUSH). It is safe for concurrent
// use, and each caller's messages are sent in order.
//
// A PushConn does not reconnect. When the connection is lost, Done is closed and every call fails. The owner
// must then close it, dial a new one, and resend the messages that Unsent returns. A [Pusher] does this
// automatically.
type PushConn struct {
	c          *client
	lossLogged atomic.Bool

	mu     sync.Mutex
	unsent [][]byte

	pushFriend
}

// DialPushConn connects to a puller. Its timeouts and errors are the same as those of [DialRequestConn].
func DialPushConn(ctx context.Context, url string, cfg Config) (*PushConn, error) {
	c, err := dial(ctx, url, wire.Push, 0, cfg)
	if err != nil {
		return nil, err
	}
	p := &PushConn{c: c}
	friend.Own(&p.pushFriend).p = p
	c.wg.Go(p.read)
	return p, nil
}

// Send queues the concatenated parts as one message. It blocks until there is space within Config.QueueBytes
// or ctx is done. Parts larger than 16 KiB are not copied if they can be written within milliseconds.
//
// A nil error means only that the message was queued; see Drain, Lost and Unsent. An error matches both
// ErrNotSent and its cause: ErrTooLarge, the context's error, ErrClosed or the connection's error.
func (p *PushConn) Send(ctx context.Context, parts ...[]byte) error {
	if len(parts) == 1 && ctx.Err() == nil { // fast path for a single small message
		if b := parts[0]; len(b) >= 2 && len(b) <= p.c.cfg.MaxMessage && p.c.pipe.out.OfferSmall([2]byte(b), b[2:], false) {
			return nil
		}
	}
	if err := p.send(ctx, parts...); err != nil {
		return callError("push to", p.c.url, err)
	}
	return nil
}

func (p *PushConn) send(ctx context.Context, parts ...[]byte) error {
	size := stream.SizeOf(parts)
	if err := p.c.stats.checkSize(size, p.c.cfg.MaxMessage); err != nil {
		return err
	}
	if p.c.ended() || ctx.Err() != nil {
		return p.c.unsent(ctx)
	}
	_, err := p.c.pipe.out.Send(ctx, time.Time{}, stream.Streaming, nil, parts...)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, stream.ErrClosing):
		return notSent(ErrClosed)
	case ctx.Err() == nil && !p.c.ended():
		return notSent(p.c.pipe.fail(err))
	}
	return p.c.unsent(ctx)
}

func (p *PushConn) read() {
	for {
		_, _, err := p.c.pipe.in.Next()
		if errors.Is(err, stream.ErrInterrupted) { // the Socket is shutting down, which the Pusher handles
			p.c.pipe.in.Resume()
			continue
		}
		if err != nil {
			_ = p.c.pipe.fail(err)
			break
		}
	}
	_ = p.c.pipe.Close() // waits for the writer
	p.c.pipe.in.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.unsent = p.c.pipe.out.Unsent()
}

// Unsent returns, in order, the messages that were queued but not completely written when the connection
// closed. The peer has not received them and never will. They are no longer counted by Lost. Unsent blocks
// until Done is closed, and returns each message only once.
func (p *PushConn) Unsent() [][]byte {
	<-p.c.done
	p.c.wg.Wait()
	return p.takeUnsent()
}

func (p *PushConn) takeUnsent() [][]byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	unsent := p.unsent
	p.unsent = nil
	return unsent
}

// Drain waits until all messages queued before the call have been written to the connection. If it fails, the
// error is a *DrainError that reports how much was not written and why. Closing a PushConn after a successful
// Drain loses no messages, unless the connection or the peer fails.
func (p *PushConn) Drain(ctx context.Context) error {
	err := p.c.pipe.out.Drain(ctx)
	if err == nil {
		return nil
	}
	messages, bytes := p.Queued()
	if ctx.Err() == nil || p.c.ended() {
		err = p.c.pipe.closeCause()
		lost, lostBytes := p.Lost()
		messages, bytes = max(messages, int(lost)), max(bytes, int(lostBytes))
	}
	return &DrainError{URL: p.c.url, Messages: uint64(messages), Bytes: uint64(bytes), Err: err}
}

// Queued returns the number and body size of the messages that are not yet written.
func (p *PushConn) Queued() (messages, bytes int) { return p.c.pipe.out.Pending() }

// Lost returns the number and total body size of the messages that were not completely written when the
// connection closed. It cannot detect messages that were written but did not arrive.
func (p *PushConn) Lost() (messages, bytes uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return uint64(len(p.unsent)), uint64(stream.SizeOf(p.unsent))
}

// Done returns a channel that is closed when the connection is closed or lost, even if nothing is queued.
func (p *PushConn) Done() <-chan struct{} { return p.c.done }

// Shutdown rejects new messages, writes the queued ones, and waits for the peer to close the connection. A
// Puller closes it after handling the last message. Other SP peers close it after reading the last message, or
// earlier.
//
// A nil error is not an acknowledgment, because a peer that is shutting down also closes the connection. It
// does guarantee that later messages to that peer cannot overtake these.
//
// If ctx is done first, Shutdown closes the connection immediately. The error is a *DrainError if any messages
// were not written. Otherwise it matches the context's cause or the connection's error, and written messages
// may still be handled.
func (p *PushConn) Shutdown(ctx context.Context) error {
	defer p.c.close()
	p.c.pipe.out.StopAccepting()
	if err := p.Drain(ctx); err != nil {
		return err
	}
	p.c.pipe.closeWrite()
	var err error
	select {
	case <-p.c.done:
		if err = p.c.pipe.closeCause(); errors.Is(err, wire.ErrPeerClosed) {
			return nil
		}
	case <-ctx.Done():
		err = await.Cause(ctx)
	}
	return callError("shutdown of push to", p.c.url, err)
}

// Close closes the connection. Queued messages are lost and counted; to avoid that, call Drain or Shutdown, or
// retrieve them with Unsent. Close always returns nil and may be called more than once.
func (p *PushConn) Close() error {
	p.c.close()
	if messages, bytes := p.Lost(); messages > 0 && !p.lossLogged.Swap(true) {
		p.c.log.Warn("sp: messages lost, they were queued and not written",
			"messages", messages, "bytes", bytes, "err", p.c.pipe.closeCause())
	}
	return nil
}

// Stats returns the counters.
func (p *PushConn) Stats() Stats { return p.c.snapshotStats() }

// Renew returns the time at which the caller should replace the connection; see requestAPI.Renew.
func (a pushAPI) Renew() time.Time { return a.p.c.pipe.peer.renew }

// Progress reports how much of the message data has been transferred to the peer.
func (a pushAPI) Progress() underlay.Progress { return a.p.c.pipe.progress() }

// Offer queues head followed by body as one message, provided that the message is small and can be queued
// without blocking. Otherwise, it queues nothing and returns false. The caller should then use Send, which
// either blocks or returns the error.
func (a pushAPI) Offer(head [2]byte, body []byte) bool {
	return len(head)+len(body) <= a.p.c.cfg.MaxMessage && a.p.c.pipe.out.OfferSmall(head, body, true)
}

// Offered returns the number of messages that Offer has queued, and the total size of their bodies.
func (a pushAPI) Offered() (messages, bytes uint64) { return a.p.c.pipe.out.Offered() }

// Shut makes the connection reject new messages. Messages that are already queued are still written.
func (a pushAPI) Shut() { a.p.c.pipe.out.StopAccepting() }
