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
	messageCost = 256      // bytes charged for a queued message, in addition to its body
	handlerCost = 16 << 10 // bytes charged for a handler's goroutine
)

// A link is one connection of a Socket. It wraps a pipe, which only transfers messages, and adds the reading
// goroutine, the receive budget and the role's state.
type link struct {
	s      *Socket
	from   *dialing // nil for an accepted connection
	since  time.Time
	pipe   *pipe
	in     *stream.Reader
	out    *stream.Writer
	remote net.Addr
	ctx    context.Context // canceled when the connection breaks or the socket is closed
	cancel context.CancelCauseFunc
	read   chan struct{} // closed when the reader has finished
	done   chan struct{} // closed when the reader and all handlers have finished

	// freeSlot, if not nil, releases the listener's slot. The link keeps the slot until its handlers have returned,
	// or a peer could accumulate running handlers by reconnecting.
	freeSlot func()

	session atomic.Value
	retired atomic.Bool // no new messages are sent on the link

	skipped       atomic.Uint64 // messages that were skipped because the send queue was full
	unsentCounted bool          // the unwritten messages have been counted or saved; guarded by Socket.mu
	sender        *sender       // for roles with Recv; owned by the reading goroutine
	member        *member       // for a Requester or Pusher
	bridgeID      uint32        // for a Bridge, the ID that routes replies back to this link

	// These fields are used by a Pusher or Puller that renews a connection; see queueBehind.
	predecessor <-chan struct{} // the done channel of the connection that this one replaces
	successor   atomic.Pointer[link]

	// These fields are used by a Puller.
	busy     atomic.Bool // the reading goroutine is handling messages
	lingers  atomic.Bool // the graceful shutdown of this connection has started
	lingered atomic.Bool // the peer's grace period for stopping has expired

	inBacklog    atomic.Bool  // messages are handled by pullBacklog
	backlogBytes atomic.Int64 // bytes read since the graceful shutdown started

	credit *await.ByteSemaphore // limits the memory of received messages
	serving

	element *list.Element // in Socket.links
}

// reading holds the state of the message that a handler is called with.
type reading struct {
	link    *link
	own     bool // the message has a separate buffer
	taken   bool // the handler has taken that buffer
	pulling bool // a Puller's handler is running

	// These fields are used for a request.
	leads   bool                // its goroutine is the leader; see socket_leader.go
	header  []byte              // the header that the reply must repeat
	body    []byte              // the memory for a small request that has been detached
	buffer  stream.PooledBuffer // the memory of a large one
	scratch []byte              // see Inbound.Scratch
	tail    []byte              // see inboundAPI.Attach
}

// runReader is the reading goroutine. It calls role.read, which returns true when there is nothing more to read, or
// false if another goroutine has taken over. After true, runReader closes the connection. If a Puller's handler panics
// or calls runtime.Goexit, runReader starts a replacement goroutine.
func (l *link) runReader() {
	g := &reading{link: l}
	defer func() {
		if !g.pulling { // recovering here avoids a defer for each message
			return
		}
		l.pipe.set.reportPanic("handler", l.remote, recover())
		if g.taken {
			l.in.Keep()
		}
		l.s.wg.Go(l.runReader)
	}()
	if l.predecessor != nil && l.s.role.serves { // handle the messages of the replaced connection first
		<-l.predecessor
	}
	if l.s.role.read(l, g) {
		l.end()
	}
}

func (l *link) end() {
	close(l.read)
	var departed sync.WaitGroup
	if (l.s.isDraining() || l.departs.Load()) && !l.s.isClosing() && !l.lingers.Load() {
		l.in.Resume()
		departed.Go(func() {
			l.closeGracefully()
			_ = l.pipe.conn.Close() // Interrupt cannot wake a reader that is blocked inside crypto/tls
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
		l.s.countUnsent(l) // must precede the removal, because Shutdown counts only the listed links
	}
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

// retireTimeout limits how long a connection that is being closed may take to finish its work. A Requester's
// outstanding requests are exempt.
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
		case l.s.role.serves: // the peer closes the connection once it has its replies
			if l.from.isUndone() { // the peer does not know about a local Hangup or Unfollow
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

// isReplaced reports whether a retired connection is being renewed, rather than its address being dropped.
func (l *link) isReplaced() bool { return l.from.ctx.Err() == nil }

// retireContext returns a context that is canceled once the connection's address has been dropped for the given
// duration. A connection that is merely being renewed therefore has no limit. Neither does one dropped by Shutdown,
// which has its own deadline.
func (l *link) retireContext(limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(l.ctx)
	stop := context.AfterFunc(l.from.ctx, func() {
		if !l.s.isDraining() {
			time.AfterFunc(limit, cancel)
		}
	})
	return ctx, func() { stop(); cancel() }
}

// closeGracefully waits for the handlers, writes their replies and half-closes the connection. The caller must keep
// reading concurrently, because closing with unread data would reset the connection and lose the last replies.
func (l *link) closeGracefully() {
	l.handlers.Wait()
	if l.finishWriting(l.ctx) {
		await.Sleep(l.ctx, lingerTime)
	}
}

func (l *link) finishWriting(ctx context.Context) bool {
	l.out.StopAccepting() // otherwise, a blocked sender could queue a message that is never written
	if l.out.Drain(ctx) != nil {
		return false
	}
	l.pipe.closeWrite()
	return true
}

func (l *link) dropUntilEnd() {
	for {
		_, _, err := l.in.Next()
		switch {
		case err == nil:
			l.drop()
		case errors.Is(err, stream.ErrInterrupted): // may be left over from the interrupt that started the shutdown
			l.in.Resume()
		default:
			return
		}
	}
}

func (l *link) name() string {
	switch {
	case l.from == nil:
		return l.remote.String()
	case l.from.node != "":
		return l.from.node + " at " + l.from.url
	}
	return l.from.url
}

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

func (l *link) readFailed(err error) {
	if !errors.Is(err, stream.ErrInterrupted) {
		_ = l.pipe.fail(err)
	}
}

func (l *link) drop() {
	l.s.stats.dropped.Add(1)
	l.s.log.Warn("sp: message dropped, the endpoint is closing", "peer", l.remote)
}

func (l *link) handling() int {
	n := int(l.running.Load())
	if l.busy.Load() {
		n++
	}
	return n
}

func stop(t *time.Timer) {
	if t != nil {
		t.Stop()
	}
}

// cutHops strips the hop count from frame and returns the body. It drops the message and returns nil if the count
// exceeds limit.
func (l *link) cutHops(frame []byte, limit int) ([]byte, error) {
	if hops, body, err := wire.SplitHops(frame); hops <= limit {
		return body, err
	}
	l.s.stats.expired.Add(1)
	l.s.log.Warn("sp: message dropped, too many hops", "peer", l.remote)
	return nil, nil
}
