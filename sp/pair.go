package sp

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Pair exchanges messages with one peer (SP PAIR). While it has a connection, others are
// rejected and counted as Refused.
type Pair struct {
	*Socket
	*inbox
	out  outlets // one at most
	lane lane
}

// NewPair returns a pair without a connection. It fails for an invalid Config.
func NewPair(cfg Config) (*Pair, error) {
	p := &Pair{inbox: newInbox(), out: outlets{kept: new([][]byte)}}
	s, err := newSocket(role{
		info: wire.Pair, backPressure: true, ordered: true, onShutdown: p.inbox.close,
		onConnect: p.added, full: p.out.single, maxPipes: 1, shutdown: p.Shutdown, close: p.Close,
		read: func(l *link, _ *reading) bool {
			l.out.Flush() // the previous connection's unsent messages
			p.open(l, &p.lane)
			return p.read(l, acceptAll)
		},
		onFinished: p.removed,
	}, cfg)
	if err != nil {
		return nil, err
	}
	p.Socket, p.inbox.s, p.out.s = s, s, s
	return p, nil
}

func (p *Pair) added(l *link) {
	p.out.mu.Lock()
	l.out.Restore(*p.out.kept)
	*p.out.kept = nil
	p.out.mu.Unlock()
	p.out.add(l)
}

// removed keeps what was not written for the next connection, while there may be one.
func (p *Pair) removed(l *link) {
	p.inbox.ended(l)
	p.out.mu.Lock()
	if !p.isDraining() {
		l.unsentCounted.Store(true)
		*p.out.kept = l.out.Unsent()
	}
	p.out.mu.Unlock()
	p.out.remove(l)
}

// Send queues the concatenated parts as one message. It waits for a connection, and for room
// within Config.QueueBytes, until ctx ends.
//
// A goroutine's messages keep their order. Messages not wholly written when the connection ends
// go first on the next one.
//
// An error matches ErrNotSent and the cause: ErrTooLarge, ctx's or ErrClosed.
func (p *Pair) Send(ctx context.Context, parts ...[]byte) error {
	return p.wrapCall("send to the peer of", p.send(ctx, parts))
}

func (p *Pair) send(ctx context.Context, parts [][]byte) error {
	if err := p.checkSend(parts); err != nil {
		return err
	}
	var broken *link
	for ctx.Err() == nil {
		heard := p.out.bell.Next()
		if links := p.out.links(); len(links) > 0 && links[0] != broken && !links[0].retired.Load() {
			l := links[0]
			if _, err := l.out.Send(ctx, time.Time{}, stream.Streaming, nil, parts...); err == nil {
				return nil
			}
			broken = l
			continue
		}
		select {
		case <-heard:
		case <-ctx.Done():
		case <-p.draining:
			return notSent(ErrClosed)
		}
	}
	return notSent(await.Cause(ctx))
}

// Shutdown rejects new messages, writes the queued ones and closes. When ctx ends first, it
// closes at once.
//
// The error is a *DrainError if messages were not written, also for lack of a connection.
// Otherwise it matches ctx's cause.
func (p *Pair) Shutdown(ctx context.Context) error { return p.out.shutdown(ctx) }

// Close closes at once. Queued messages are counted as SendLost, and unreceived ones as
// Dropped. It returns nil and may be called again.
func (p *Pair) Close() error {
	defer p.loseAll(&p.out.mu, p.out.kept)
	return p.closeLinks()
}

// SendOnly drops all further incoming messages; see [Peer.SendOnly].
func (p *Pair) SendOnly() { p.sendOnly.Store(true) }
