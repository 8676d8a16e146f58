package sp

import (
	"container/list"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

const (
	messageCost = 256      // bytes charged for a queued message, beside its body
	handlerCost = 16 << 10 // bytes charged for a handler's goroutine
)

// link is one connection of a Socket. It adds the reading goroutine, the receive budget and the role's state to a pipe,
// which only moves messages.
type link struct {
	s      *Socket
	from   *dialing  // nil: it came to a listener
	since  time.Time // it is one
	pipe   *pipe
	in     *stream.Reader
	out    *stream.Writer
	remote net.Addr
	ctx    context.Context // ends when the connection breaks, or with the socket's
	cancel context.CancelCauseFunc
	read   chan struct{} // closed when the reader has ended
	done   chan struct{} // closed when the reader and all handlers have ended

	// freeSlot, if not nil, releases the listener's slot. The link keeps that until its handlers
	// have ended, or else a peer could pile up running handlers by reconnecting.
	freeSlot func()

	session atomic.Value // see Inbound.Session
	retired atomic.Bool  // it gets no new messages

	skipped       atomic.Uint64 // messages that were not queued for it, there was no room
	unsentCounted bool          // its unwritten messages are counted or kept; under the socket's mu
	sender        *sender       // of a role that has an inbox; of the reading goroutine
	member        *member       // of a Requester or Pusher
	bridgeID      uint32        // of a Bridge: routes answers back to it

	// Of a Pusher or Puller that renews a connection; see queueBehind.
	predecessor <-chan struct{} // done of the connection that this one replaces
	successor   atomic.Pointer[link]

	// Of a Puller.
	busy     atomic.Bool // the reading goroutine is handling messages
	lingers  atomic.Bool // the peer was told to stop
	lingered atomic.Bool // it had its time

	inBacklog    atomic.Bool  // its messages go to pullBacklog
	backlogBytes atomic.Int64 // that were read since lingers was set

	credit *await.ByteSemaphore // bytes of received messages
	inlineHandler

	element *list.Element // in Socket.links
}

// reading is the state of a goroutine that reads a connection or runs a handler.
type reading struct {
	link    *link
	own     bool      // the message has memory of its own
	turn    uint64    // of the handler that it runs; 0: none, or a Puller's
	size    int       // of that request, bytes
	readAt  time.Time // of that request
	header  []byte    // of the request at Overlay.Intake
	pulling bool      // in a Puller's handler
	taken   bool      // by Inbound.Take
	tail    []byte    // by Inbound.Attach
}

// runReader is the reading goroutine. read returns true when there is no more to read, and
// false when another goroutine reads on, which then brings the link to its end. A
// handler may end its goroutine (runtime.Goexit); then another one reads on.
func (l *link) runReader() {
	g := &reading{link: l}
	returned, last := false, false
	defer func() {
		if g.pulling { // recovered here, so that a message costs no defer
			l.pipe.set.reportPanic("handler", l.remote, recover())
		}
		switch {
		case last:
			l.end()
		case returned:
		case g.turn == 0 || l.endTurn(g):
			l.out.Flush() // replies to what came before it
			if g.taken {
				l.in.Keep()
			}
			l.s.wg.Go(l.runReader)
		default: // it was left alone with its handler
			l.releaseRequest(g.size)
			l.handlers.Done()
		}
	}()
	if l.predecessor != nil && l.s.role.serves { // its messages are handled first
		<-l.predecessor
	}
	last = l.s.role.read(l, g)
	returned = true
}

// end brings the link to its end, after the last message was read.
func (l *link) end() {
	close(l.read)
	var departed sync.WaitGroup
	if (l.s.isDraining() || l.departs.Load()) && !l.s.isClosing() && !l.lingers.Load() {
		l.in.Resume()
		departed.Go(func() {
			l.closeGracefully()
			_ = l.pipe.conn.Close() // an interrupt does not reach a reader that waits inside crypto/tls
		})
		l.dropUntilEnd()
	}
	_ = l.pipe.Close() // cancels ctx
	departed.Wait()
	l.handlers.Wait()
	if l.s.role.onFinished != nil {
		l.s.role.onFinished(l)
	}
	if l.s.role.sends {
		l.s.countUnsent(l) // first: Shutdown counts only the links still listed
	}
	l.stopWatchdog()
	l.s.mu.Lock()
	l.s.links.remove(l)
	l.s.mu.Unlock()
	l.in.Close()
	if l.freeSlot != nil {
		l.freeSlot()
	}
	close(l.done)
	l.s.changed.Notify()
}

// retireTimeout bounds the remaining work of a retired connection, except for a Requester's outstanding
// requests.
const retireTimeout = 10 * time.Second

// retire stops new messages on the connection, and closes it when its work is done.
func (l *link) retire() {
	l.retired.Store(true)
	l.s.wg.Go(func() {
		ctx, cancel := l.retireContext(retireTimeout)
		defer cancel()
		switch {
		case l.s.role.beforeRetire != nil:
			l.s.role.beforeRetire(ctx, l)
		case l.s.role.serves: // the peer ends it, when it has its replies
			if l.from.isUndone() { // but the peer cannot know that
				l.departs.Store(true)
				l.in.Interrupt()
			}
			<-ctx.Done()
		}
		if l.finishWriting(ctx) {
			ctx, cancel := l.retireContext(lingerTime)
			defer cancel()
			<-ctx.Done()
		}
		l.pipe.abort(l.from.retireCause())
	})
}

// isReplaced reports whether a retired connection has a successor, with newer certificates.
func (l *link) isReplaced() bool { return l.from.ctx.Err() == nil }

// retireContext ends limit after the address is dropped. A renewed connection has until its
// certificates expire, because the peer may have a backlog. A Shutdown has its own deadline.
func (l *link) retireContext(limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(l.ctx)
	stop := context.AfterFunc(l.from.ctx, func() {
		if !l.s.isDraining() {
			time.AfterFunc(limit, cancel)
		}
	})
	return ctx, func() { stop(); cancel() }
}

// closeGracefully waits for the handlers, writes their replies and half-closes. The caller keeps
// reading meanwhile: closing with unread bytes would reset the connection and lose the last replies.
func (l *link) closeGracefully() {
	l.handlers.Wait()
	if l.finishWriting(l.ctx) {
		await.Sleep(l.ctx, lingerTime)
	}
}

// finishWriting writes the queued messages and half-closes. It returns false if ctx or the
// connection ends first.
func (l *link) finishWriting(ctx context.Context) bool {
	l.out.StopAccepting() // else a waiting sender could queue a message that is never written
	if l.out.Drain(ctx) != nil {
		return false
	}
	l.pipe.closeWrite()
	return true
}

// dropUntilEnd drops what arrives, until the connection ends.
func (l *link) dropUntilEnd() {
	for {
		_, _, err := l.in.Next()
		switch {
		case err == nil:
			l.drop()
		case errors.Is(err, stream.ErrInterrupted): // that may have been the one that began all this
			l.in.Resume()
		default:
			return
		}
	}
}

// name returns the node, if known, and the address, for errors.
func (l *link) name() string {
	switch {
	case l.from == nil:
		return l.remote.String()
	case l.from.node != "":
		return l.from.node + " at " + l.from.url
	}
	return l.from.url
}

// eachFrame returns a role's read that calls handle for each message. An error ends the connection.
func eachFrame(handle func(l *link, frame []byte, own bool) error) func(*link, *reading) bool {
	return func(l *link, _ *reading) bool {
		for {
			frame, own, err := l.in.Next()
			if err == nil {
				err = handle(l, frame, own)
			}
			if err != nil {
				l.readFailed(err)
				return true
			}
		}
	}
}

// readFailed ends the reading: the connection did.
func (l *link) readFailed(err error) {
	if !errors.Is(err, stream.ErrInterrupted) {
		_ = l.pipe.fail(err)
	}
}

// drop counts a message that was received and will not be handled.
func (l *link) drop() {
	l.s.stats.dropped.Add(1)
	l.s.log.Warn("sp: message dropped, the endpoint is closing", "peer", l.remote)
}

// handling is the number of messages being handled.
func (l *link) handling() int {
	n := int(l.running.Load() + l.owed.Load())
	if l.busy.Load() || l.turn.Load()%2 == 1 {
		n++
	}
	return n
}

func stop(t *time.Timer) {
	if t != nil {
		t.Stop()
	}
}

// cutHops returns the body behind a hop count, or nil if that is over limit.
func (l *link) cutHops(frame []byte, limit int) ([]byte, error) {
	if hops, body, err := wire.SplitHops(frame); hops <= limit {
		return body, err
	}
	l.s.stats.expired.Add(1)
	l.s.log.Warn("sp: message dropped, too many hops", "peer", l.remote)
	return nil, nil
}
