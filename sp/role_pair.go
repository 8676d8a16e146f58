package sp

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/culprit"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Pair exchanges messages with a single peer (SP PAIR). While it is connected, other connections are rejected
// and counted as Refused.
type Pair struct {
	*Socket
	*inbox
	lane lane
	kept [][]byte // messages that the last connection did not write; guarded by Socket.mu

	guard resendGuard
	trial culprit.Trial // of the current connection; guarded by Socket.mu
}

// NewPair returns a Pair with no connection. It fails if cfg is invalid.
func NewPair(cfg Config) (_ *Pair, err error) {
	p := &Pair{inbox: newInbox()}
	p.Socket, err = p.inbox.newSocket(role{
		info: wire.Pair, backPressure: true, sends: true, ordered: true, onShutdown: p.inbox.close,
		full: (*Socket).single, maxPipes: 1, shutdown: p.Shutdown,
		onConnect: func(l *link) {
			p.trial = p.guard.begin(l)
			l.out.Restore(p.kept)
			p.kept = nil
		},
		read: func(l *link, _ *reading) bool {
			l.out.Flush() // writes the previous connection's unsent messages
			p.open(l, &p.lane)
			return p.read(l, acceptAll)
		},
		onFinished: p.keepUnsent,
		loseKept:   func() { p.loseAll(&p.Socket.mu, &p.kept) },
	}, cfg)
	if err != nil {
		return nil, err
	}
	return p, nil
}

func (p *Pair) keepUnsent(l *link) {
	p.inbox.ended(l)
	p.Socket.mu.Lock()
	defer p.Socket.mu.Unlock()
	if !p.isDraining() {
		p.kept, l.unsentCounted = p.guard.end(l, p.trial, l.out.Unsent()), true
	}
}

// Send queues the concatenated parts as one message. It blocks until there is a connection with space within
// Config.QueueBytes, or until ctx is done.
//
// Messages from one goroutine are sent in order. Messages that were not completely written when the connection
// was lost are sent first on the next connection. A message that repeatedly ends its connection is dropped, counted as
// SendLost and reported by Shutdown.
//
// An error matches both ErrNotSent and its cause: ErrTooLarge, the context's error or ErrClosed.
func (p *Pair) Send(ctx context.Context, parts ...[]byte) error {
	return p.wrapCall("send to the peer of", p.send(ctx, parts))
}

func (p *Pair) send(ctx context.Context, parts [][]byte) error {
	if err := p.checkSend(parts); err != nil {
		return err
	}
	var broken *link
	for ctx.Err() == nil {
		changed := p.changed.Next()
		if links := p.snapshot(); len(links) > 0 && links[0] != broken && !links[0].retired.Load() {
			l := links[0]
			if _, err := l.out.Send(ctx, time.Time{}, stream.Streaming, nil, parts...); err == nil {
				return nil
			}
			broken = l
			continue
		}
		select {
		case <-changed:
		case <-ctx.Done():
		case <-p.draining:
			return notSent(ErrClosed)
		}
	}
	return notSent(await.Cause(ctx))
}

// Shutdown rejects new messages, writes the queued ones and closes the socket. If ctx is done first, it closes
// the socket immediately.
//
// The error is a *DrainError if any messages were not written, including because there was no connection. Any
// other error matches the context's cause.
func (p *Pair) Shutdown(ctx context.Context) error {
	return cmp.Or(p.shutdownSender(ctx), p.guard.report(p.Socket))
}

// Close closes the socket immediately. Queued messages are counted as SendLost, and unreceived messages as
// Dropped. Close always returns nil and may be called more than once.
func (p *Pair) Close() error { return p.Socket.Close() }

// SendOnly drops all further incoming messages; see [Peer.SendOnly].
func (p *Pair) SendOnly() { p.sendOnly.Store(true) }

// Peer exchanges messages with any number of peers (SP PAIR v1; NNG's pair1, polyamorous or
// not). Sending and receiving are independent: any goroutine may answer a message's Source at
// any time.
type Peer struct {
	*Socket
	*inbox
}

// NewPeer returns a Peer with no connections. Connections beyond Config.MaxPipes are rejected and counted as
// Refused. NewPeer fails if cfg is invalid.
func NewPeer(cfg Config) (_ *Peer, err error) {
	p := &Peer{inbox: newInbox()}
	r := receiving(wire.Pair1, p.inbox, func(l *link, frame []byte) ([]byte, error) { return l.cutHops(frame, wire.MaxHops) })
	r.full = (*Socket).atMaxPipes
	if p.Socket, err = p.inbox.newSocket(r, cfg); err != nil {
		return nil, err
	}
	return p, nil
}

func (s *Socket) atMaxPipes() error {
	if len(s.snapshot()) >= s.cfg.MaxPipes {
		return tcp.ErrConnections
	}
	return nil
}

// SendOnly drops all further incoming messages and counts them as Dropped. Call it if you never call Recv,
// because unreceived messages block their senders and prevent a closed connection from being detected.
func (p *Peer) SendOnly() { p.sendOnly.Store(true) }

var firstHop = []byte{0, 0, 0, 1}

// Send queues the concatenated parts for one peer, chosen round-robin among the peers that have queue space.
// It blocks until such a peer is available or ctx is done.
//
// An error matches both ErrNotSent and its cause: ErrTooLarge, the context's error or ErrClosed.
func (p *Peer) Send(ctx context.Context, parts ...[]byte) error {
	return p.wrapCall("send to a peer of", p.send(ctx, parts))
}

func (p *Peer) send(ctx context.Context, parts [][]byte) error {
	if err := p.checkSend(parts); err != nil {
		return err
	}
	if ctx.Err() == nil && p.sendOne(ctx.Done(), p.draining, firstHop, immutable(parts)...) {
		return nil
	}
	return notSent(causeOrClosed(ctx))
}

// SendAll queues one message for every peer. It behaves as [Publisher.Send].
func (p *Peer) SendAll(parts ...[]byte) error {
	return p.publish("send to all peers of", firstHop, parts)
}

var errNoSource = errors.New("not a source of this socket")

// SendTo queues one message for the source of a received message. It can be called any number of times for the
// same source. It blocks until there is space within Config.QueueBytes or ctx is done.
//
// An error matches both ErrNotSent and its cause: ErrTooLarge, the context's error, ErrClosed or the
// connection's error.
func (p *Peer) SendTo(ctx context.Context, to Source, parts ...[]byte) error {
	if err := p.sendTo(ctx, to, parts); err != nil {
		return callError("send to", to.String(), err)
	}
	return nil
}

func (p *Peer) sendTo(ctx context.Context, to Source, parts [][]byte) error {
	if err := p.checkSend(parts); err != nil {
		return err
	}
	if to.from == nil {
		return notSent(errNoSource)
	}
	l := to.from.link.Load()
	switch {
	case l == nil:
		return notSent(*to.from.cause.Load())
	case l.s != p.Socket:
		return notSent(errNoSource)
	case ctx.Err() != nil:
		return notSent(await.Cause(ctx))
	}
	if _, err := l.out.Send(ctx, time.Time{}, stream.Streaming, firstHop, parts...); err != nil {
		switch {
		case ctx.Err() != nil:
			err = await.Cause(ctx)
		case errors.Is(err, stream.ErrClosing) && p.isDraining():
			err = ErrClosed
		case errors.Is(err, stream.ErrClosing):
			err = l.from.retireCause()
		}
		return notSent(err)
	}
	return nil
}
