package sp

import (
	"bytes"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp/internal/queue"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Puller receives one-way messages (SP PULL).
type Puller struct{ *Socket }

// NewPuller returns a Puller with no connections. It fails if cfg is invalid.
//
// handle is called for each connection's messages one at a time and in order, and concurrently for different
// connections. A connection is not read while its handler is running. A panic is logged and counted, and
// handling continues with the next message.
//
// Messages that have been received are handled even if their connection breaks; ctx is canceled only when the
// Puller is closed. When a peer shuts down, its connection is closed after its last message has been handled.
func NewPuller(handle func(ctx context.Context, in Inbound), cfg Config) (*Puller, error) {
	s, err := newSocket(role{
		info: wire.Pull, serves: true, ordered: true, finishesHandshakes: true,
		read: func(l *link, g *reading) bool { return l.readPushes(g, handle) },
		beforeRetire: func(ctx context.Context, l *link) { // wait for the Pusher to close the connection
			// Half-close to stop the Pusher, which keeps its unwritten messages.
			if l.isReplaced() && l.successor.Load() == nil || l.from.isUndone() {
				l.stopPusher(retireTimeout)
			}
			<-ctx.Done()
		},
	}, cfg)
	if err != nil {
		return nil, err
	}
	s.backlog.handling, s.backlog.cancelHandlers = context.WithCancelCause(s.ctx)
	return &Puller{s}, nil
}

// readPushes handles messages until the connection closes. It responds to the peer's half-close only after the last
// message, so that the peer's next connection cannot overtake this one.
func (l *link) readPushes(g *reading, handle func(context.Context, Inbound)) bool {
	in := Inbound{Remote: l.remote, Peer: l.pipe.peer.name, Node: l.pipe.peer.node, Done: l.done, run: g}
	for {
		buffered := l.in.Ready()
		if !buffered {
			l.busy.Store(false)
		}
		body, own, err := l.in.Next()
		if err == stream.ErrInterrupted {
			l.in.Resume()
			if l.lingers.CompareAndSwap(false, true) {
				l.s.wg.Go(l.linger)
			}
			continue
		}
		if err != nil {
			l.readFailed(err)
			return true
		}
		if l.s.isClosing() {
			l.drop()
			continue
		}
		if !buffered && l.lingered.Load() {
			l.s.unreadConns.Add(1)
			l.drop()
			l.dropReady()
			return true
		}
		if !l.busy.Load() {
			l.busy.Store(true)
		}
		in.Body, g.own, g.taken = body, own, false
		if l.s.backlog.isAwaited.Load() {
			if l.pullBacklog(in, handle) {
				continue
			}
			l.s.unreadConns.Add(1)
			return true
		}
		g.pulling = true
		handle(l.s.backlog.handling, in)
		g.pulling = false
		if g.taken {
			l.in.Keep()
		}
	}
}

// linger signals the peer to stop sending, and closes the connection if the peer does not close it first.
func (l *link) linger() {
	if l.s.backlog.isAwaited.Load() {
		l.awaitPeersQueue()
		l.stopPusher(maxBacklogWait)
		l.awaitSilence()
	} else {
		l.stopPusher(lingerTime)
		l.awaitIdle()
	}
	_ = l.pipe.conn.Close() // Interrupt cannot wake a reader that is blocked inside crypto/tls
}

// stopPusher half-closes the connection. A mangos transport can only close completely, which discards unread messages,
// so stopPusher first waits up to limit for them to be read.
func (l *link) stopPusher(limit time.Duration) {
	if c, ok := l.pipe.conn.(*foreignConn); ok && !c.awaitQuiet(l.ctx, limit) {
		l.s.reportUnread(l.remote, "the peer did not pause; stop it first, or use tcp")
	}
	l.pipe.closeWrite()
}

// reportUnread logs a connection that is closed before all its messages were read. It also makes a running Shutdown
// fail.
func (s *Socket) reportUnread(peer net.Addr, reason string) {
	s.log.Warn("sp: connection closed, its unread messages are lost", "peer", peer, "reason", reason)
	if s.isDraining() {
		s.unreadConns.Add(1)
	}
}

// awaitIdle gives the peer lingerTime to stop. It then waits for the reader to become idle, so that the reader detects
// unread messages before the connection closes.
func (l *link) awaitIdle() {
	queue.Wait(l.ctx, nil, lingerTime)
	l.lingered.Store(true)
	for idle := false; !idle && l.ctx.Err() == nil; {
		idle = !l.busy.Load()
		queue.Wait(l.ctx, nil, lingerTime/10)
	}
}

// Shutdown withdraws the offered names and continues serving, as [Replier.Shutdown] does. It then tells the
// peers to stop, handles their messages for at most one more second, and closes the socket. A [PushConn] stops
// immediately and keeps its unwritten messages in Unsent. Written messages that are still unread after that
// second are lost, and the error matches ErrConnectionLost.
//
// The inproc, ipc, ws and wss transports cannot tell a peer to stop. The connection is instead closed when the
// peer pauses during that second. Messages that are in flight at that moment, or on a connection that the
// transport is still accepting, are silently lost.
//
// If ctx is done first, Shutdown closes the socket without waiting for the handlers, and the error reports how
// many were running. Shutdown must not be called from a handler.
func (p *Puller) Shutdown(ctx context.Context) error { return p.Socket.Shutdown(ctx) }

// Close closes all connections immediately, cancels the handlers' context and waits for the handlers to
// return. Messages that were read but not handled are dropped and counted. Close always returns nil and may be
// called more than once, but not from a handler.
func (p *Puller) Close() error { return p.Socket.Close() }

// The code below implements the shutdown of a Messenger's Pullers. It handles, or at least counts, every message that
// the peers have written.

// These limits close the connection of a peer that keeps writing after it was told to stop.
const (
	maxBacklogBytes = 128 << 20        // half for the peer's queue, and half for the kernel buffers of both ends
	maxBacklogWait  = 30 * time.Second // total time spent waiting for data
)

type backlog struct {
	handling       context.Context // the handlers' context; once it is canceled, messages are only counted
	cancelHandlers context.CancelCauseFunc

	isAwaited atomic.Bool  // the shutdown has started
	unhandled atomic.Int64 // messages whose handlers were canceled or never started
}

func (s *Socket) shutdownWithBacklog(ctx context.Context, countTime time.Duration) (left wiring.Unhandled) {
	var lingering sync.WaitGroup // abort makes these goroutines exit
	defer lingering.Wait()
	s.backlog.isAwaited.Store(true)
	if s.isForNodes() {
		s.letGo(ctx) // waits for the peers to learn of the withdrawal
	}
	s.stopReceiving()
	links := s.snapshot()
	for _, l := range links {
		if l.lingers.CompareAndSwap(false, true) { // start it here, because the reader may be busy in a handler
			lingering.Go(l.linger)
		}
	}
	if awaitRead(ctx, links) {
		s.abort()
	} else {
		left = s.countBacklog(links, countTime)
	}
	left.Messages += int(s.backlog.unhandled.Load())
	left.Unread += int(s.unreadConns.Load())
	return left
}

// countBacklog cancels the handlers, and gives the readers countTime to count the remaining messages. It returns the
// messages and connections that they could not count.
func (s *Socket) countBacklog(links []*link, countTime time.Duration) (left wiring.Unhandled) {
	defer s.abort()
	for _, l := range links {
		if l.busy.Load() && !l.inBacklog.Load() { // the reader has been in one handler since before the shutdown
			left.Messages++
		}
	}
	s.backlog.cancelHandlers(ErrClosed)
	ctx, cancel := context.WithTimeout(context.Background(), countTime)
	defer cancel()
	awaitRead(ctx, links)
	for _, l := range links {
		if !await.IsClosed(l.read) {
			left.Unread++
		}
	}
	return left
}

func awaitRead(ctx context.Context, links []*link) bool {
	for _, l := range links {
		select {
		case <-l.read:
		case <-l.s.closing:
			return false
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// pullBacklog handles or counts a message, and reports whether to continue reading. The handler runs in a separate
// goroutine, so that the reader can count the remaining messages even if the handler ignores its context.
func (l *link) pullBacklog(in Inbound, handle func(context.Context, Inbound)) bool {
	b := &l.s.backlog
	l.inBacklog.Store(true)
	if b.handling.Err() == nil {
		in.Body, in.run = bytes.Clone(in.Body), &reading{link: l, own: true}
		returned := make(chan struct{})
		l.handlers.Go(func() {
			defer close(returned)
			defer func() { l.pipe.set.reportPanic("handler", l.remote, recover()) }()
			handle(b.handling, in)
		})
		select {
		case <-returned:
		case <-b.handling.Done():
		}
	} else {
		l.drop()
	}
	if b.handling.Err() != nil {
		b.unhandled.Add(1)
	}
	if l.lingers.Load() {
		l.backlogBytes.Add(int64(wire.LengthSize + len(in.Body)))
	}
	return l.backlogBytes.Load() <= maxBacklogBytes
}

// isForNodes reports whether s is a Messenger's endpoint for other nodes, rather than for plain SP peers.
func (s *Socket) isForNodes() bool { return s.cfg.wired().Budget != nil }

const backlogPoll = lingerTime / 10

// awaitPeersQueue gives a Parley node time to flush its send queue, by waiting as long as the handler stays busy. Such
// a peer closes the connection itself after learning of the withdrawal. Telling it to stop would lose its queued
// messages.
func (l *link) awaitPeersQueue() {
	for idle := 0; idle < 3 && l.s.isForNodes() && l.backlogBytes.Load() < maxBacklogBytes/2; idle++ {
		select {
		case <-l.s.backlog.handling.Done():
			return
		case <-l.read:
			return
		case <-time.After(backlogPoll):
		}
		if l.busy.Load() {
			idle = 0
		}
	}
}

// awaitSilence waits until the connection closes, or its reader has received nothing for lingerTime plus four round
// trips. It gives up after waiting maxBacklogWait for data.
func (l *link) awaitSilence() {
	var silent, waited time.Duration
	for silent < lingerTime+4*l.pipe.rtt() && await.Sleep(l.ctx, backlogPoll) {
		if l.busy.Load() {
			silent = 0
			continue
		}
		silent = min(silent+backlogPoll, time.Since(l.in.LastRead()))
		waited += backlogPoll
		if waited > maxBacklogWait {
			l.s.unreadConns.Add(1)
			return
		}
	}
}
