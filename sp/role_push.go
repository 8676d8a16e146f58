package sp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/culprit"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Pusher load-balances one-way messages across its connections according to Config.Balance (SP PUSH). It is
// safe for concurrent use.
//
// With a single peer, messages from one goroutine are sent in order, even across reconnections. Messages to
// different peers are unordered.
type Pusher struct {
	*Socket
	rotation rotation
	guard    resendGuard
}

// NewPusher returns a Pusher with no connections. It fails if cfg is invalid.
func NewPusher(cfg Config) (*Pusher, error) {
	p := &Pusher{}
	s, err := newSocket(role{
		info: wire.Push, backPressure: true, ordered: true,
		shutdown: p.Shutdown, onShutdown: p.rotation.close, onSuccessor: p.queueBehind,
		loseKept: func() { p.loseAll(&p.rotation.mu, &p.rotation.requeued) },
		onConnect: func(l *link) {
			c := clientOf(l)
			m := &member{l: l, c: c, push: &PushConn{c: c}, trial: p.guard.begin(l)}
			l.member = m
			l.out.OnWritten = func(n int) { p.rotation.unload(m, n) }
			p.rotation.add(m)
		},
		read: func(l *link, _ *reading) bool {
			l.member.push.read()
			unsent := p.guard.end(l, l.member.trial, l.member.push.takeUnsent())
			if len(unsent) > 0 {
				l.closeSuccessor()
			}
			p.rotation.requeue(unsent)
			return true
		},
		beforeRetire: func(_ context.Context, l *link) { p.rotation.remove(l.member) },
		onDisconnect: func(l *link) {
			p.rotation.hold() // block senders until requeue has moved the unwritten messages
			l.member.c.markEnded()
			p.rotation.remove(l.member)
		},
	}, cfg)
	if err != nil {
		return nil, err
	}
	p.Socket = s
	p.rotation.s, p.rotation.by, p.rotation.limit = s, s.cfg.Balance, s.cfg.QueueBytes
	return p, nil
}

// Send queues the concatenated parts as one message. It blocks until a connection has space within
// Config.QueueBytes or ctx is done, and blocked callers proceed in order. Parts larger than 16 KiB are not
// copied if they can be written within milliseconds.
//
// A nil error means only that the message was queued. When a connection breaks, its unwritten messages move to
// another connection, but written messages may be silently lost. A message that repeatedly ends its connection, as
// one does that exceeds the peer's size limit, is dropped and reported by Drain. Stats.SendLost counts the messages
// that are never written.
//
// An error matches both ErrNotSent and its cause: ErrTooLarge, the context's error or ErrClosed.
func (p *Pusher) Send(ctx context.Context, parts ...[]byte) error {
	return p.wrapCall("push to", p.send(ctx, parts...))
}

func (p *Pusher) send(ctx context.Context, parts ...[]byte) error {
	size := stream.SizeOf(parts)
	if err := p.stats.checkSize(size, p.cfg.MaxMessage); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return notSent(await.Cause(ctx))
	}
	cost := wire.LengthSize + size // the size as the writer counts it
	for {
		m, err := p.rotation.take(ctx, time.Time{}, cost, new(uint64))
		if err != nil {
			return notSent(p.waitError(err))
		}
		err = m.push.send(ctx, parts...)
		if err == nil {
			return nil
		}
		p.rotation.unload(m, cost)
		if ctx.Err() != nil {
			return err
		}
		p.rotation.remove(m) // its connection is closed or closing
	}
}

func (p *Pusher) waitError(cause error) error {
	if n := p.rotation.count(); n > 0 && !errors.Is(cause, ErrClosed) {
		return fmt.Errorf("%w: the queues of %d connections are full", cause, n)
	}
	return p.unconnected(cause)
}

// Drain waits until all messages queued before the call have been written to a connection. If it fails, the
// error is a *DrainError that reports how much was not written and why. It also fails if a message was dropped since
// the previous call; see [Pusher.Send].
func (p *Pusher) Drain(ctx context.Context) error {
	if err := p.drain(ctx); err != nil {
		return err
	}
	return p.guard.report(p.Socket)
}

func (p *Pusher) drain(ctx context.Context) error {
	err := p.drained(ctx)
	messages, bytes := p.unsent()
	if p.isClosing() {
		err = ErrClosed
		messages, bytes = messages+p.stats.sendLost.Load(), bytes+p.stats.sendLostBytes.Load()
		if messages == 0 {
			return nil
		}
	}
	if err == nil {
		return nil
	}
	return &DrainError{URL: p.label(), Messages: messages, Bytes: bytes, Err: err}
}

func (p *Pusher) drained(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(p.ctx, func() { cancel(ErrClosed) })()
	for {
		var holds uint64
		if err := p.rotation.await(ctx, func() bool { holds = p.rotation.holds; return !p.rotation.isRequeuingLocked() }); err != nil {
			return p.unconnected(err)
		}
		for _, l := range p.snapshot() {
			if l.out.Drain(ctx) == nil {
				continue
			}
			select {
			case <-ctx.Done():
				return await.Cause(ctx)
			case <-l.done: // its unwritten messages have moved to other connections
			}
		}
		p.rotation.mu.Lock()
		same := p.rotation.holds == holds
		p.rotation.mu.Unlock()
		if same {
			return nil
		}
	}
}

func (p *Pusher) unsent() (messages, bytes uint64) {
	for _, l := range p.snapshot() {
		m, b := l.out.Pending()
		messages, bytes = messages+uint64(m), bytes+uint64(b)
	}
	p.rotation.mu.Lock()
	defer p.rotation.mu.Unlock()
	return messages + uint64(len(p.rotation.requeued)), bytes + uint64(stream.SizeOf(p.rotation.requeued))
}

// Shutdown rejects new messages, writes the queued ones, and waits for the peers to close their connections;
// see [PushConn.Shutdown].
//
// A nil error means that every message was written, and that each connected peer has read everything or is
// shutting down. Messages written to a connection that broke earlier may have been lost.
//
// If ctx is done first, Shutdown closes the socket immediately. The error is a *DrainError if any messages
// were not written. Otherwise it reports the number of peers that did not close their connections, which may
// still handle their messages. The error matches the context's cause or a connection's error.
func (p *Pusher) Shutdown(ctx context.Context) error {
	p.rotation.close()
	if err := p.drain(ctx); err != nil {
		_ = p.Close()
		if left, ok := err.(*DrainError); ok { // update the counts, because a write in progress may have completed
			left.Messages, left.Bytes = p.stats.sendLost.Load(), p.stats.sendLostBytes.Load()
		}
		return err
	}
	dropped := p.stats.sendLost.Load() // while the socket is open, only the guard loses messages
	err := p.closeGracefully(ctx)
	_ = p.Close()
	lost := p.drain(ctx) // a concurrent Send may have queued more messages
	if left, ok := lost.(*DrainError); ok && left.Messages == dropped {
		left.Err = culprit.Err
	}
	return cmp.Or(lost, err)
}

func (p *Pusher) closeGracefully(ctx context.Context) error {
	p.beginShutdown()
	links := p.snapshot()
	var finishing sync.WaitGroup
	defer finishing.Wait()
	for _, l := range links {
		finishing.Go(func() { l.finishWriting(ctx) }) // any failure shows up in the connection's close cause
	}
	failed := 0
	var cause error
	for _, l := range links {
		select {
		case <-l.member.c.done:
		case <-ctx.Done():
		}
		var err error
		if !await.IsClosed(l.member.c.done) { // ctx may be done even though the connection has closed
			err = await.Cause(ctx)
		} else if err = l.pipe.closeCause(); errors.Is(err, wire.ErrPeerClosed) {
			continue
		}
		failed++
		cause = err
	}
	if failed == 0 {
		return nil
	}
	return callError("shutdown of push to", p.label(), fmt.Errorf(
		"all messages were written, but %d of %d peers did not confirm reading them: %w", failed, len(links), cause))
}

// Close closes all connections immediately. Messages that were queued but not written are lost and counted in
// Stats; to avoid that, call Drain first or use Shutdown. Close always returns nil and may be called more than
// once.
func (p *Pusher) Close() error { return p.Socket.Close() }

// Stats returns the counters.
func (p *Pusher) Stats() Stats {
	st := p.Socket.Stats()
	messages, _ := p.unsent()
	st.Unsent = int(messages)
	return st
}
