package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/text/display"
)

// declineTime is how long a stopping listener waits for the agent to confirm a registration or an abort.
const declineTime = time.Second

// Listener is an active listener or subscription. It registers with the agent again after each reconnect. Its methods
// are safe for concurrent use.
type Listener struct {
	client         *Client
	log            *slog.Logger
	isSubscription bool
	opts           api.ListenOptions
	handler        Handler
	onLagged       func(missed int)

	idPrefix string
	lastID   uint64

	mu sync.Mutex
	slots
	watchdog
	jobs storedJobs

	isWatched atomic.Bool           // Done has been called
	stuckErr  atomic.Pointer[Error] // set if the listener was stopped because all of its handlers were stuck

	// The listener stops in two stages. Each context is canceled when its stage begins.
	draining, aborting  context.Context
	drain, requestAbort context.CancelFunc

	attached chan struct{} // closed when the agent has registered the listener for the first time
	detached chan struct{} // closed when the listener's last connection has closed
	done     chan struct{} // closed when the handlers have also returned
	failure  error         // why the latest connection closed; valid once detached is closed
	err      error         // the failure that stopped the listener, if any; valid once detached is closed
}

func (c *Client) startListener(ctx context.Context, l *Listener, pattern string, opts []ListenOption) (*Listener, error) {
	if err := l.configure(pattern, opts); err != nil {
		return nil, usage("cannot receive %q: %v", pattern, err)
	}
	if ctx.Err() != nil {
		return nil, interrupted(ctx, "")
	}
	l.client, l.log = c, c.log.With("pattern", pattern)
	l.idPrefix = rand.Text()[:8] + "-"
	l.jobs, l.busyLanes = newStoredJobs(), make(map[uint64]*task)
	l.draining, l.drain = context.WithCancel(context.Background())
	l.aborting, l.requestAbort = context.WithCancel(context.Background())
	l.attached, l.detached, l.done = make(chan struct{}), make(chan struct{}), make(chan struct{})
	if !c.addListener(l) {
		return nil, errClosed("")
	}
	go l.run() // Shutdown and Close stop it, and wait for l.done

	select {
	case <-l.attached:
		return l, nil
	case <-l.detached:
		if await.IsClosed(l.attached) {
			return l, nil
		}
		return nil, cmp.Or(l.err, error(errClosed("")))
	case <-ctx.Done():
	}
	_ = l.abort(ctx, grace) // abort logs any message that arrived at the last moment
	if await.IsClosed(l.detached) && l.failure != nil {
		return nil, publicError(ctx, l.failure)
	}
	return nil, interrupted(ctx, "")
}

func (c *Client) addListener(l *Listener) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.stopping {
		c.listeners[l] = struct{}{}
	}
	return !c.stopping
}

func (c *Client) removeListener(l *Listener) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.listeners, l)
}

func (l *Listener) run() {
	defer close(l.done)
	defer l.client.removeListener(l)
	_ = keepStreaming(l.draining, l.log, func(started func()) error {
		err := l.connect(started)
		if err != nil {
			l.failure = err
		}
		return err
	})
	if l.draining.Err() == nil {
		l.err = publicError(l.draining, l.failure)
	}
	if l.err != nil && await.IsClosed(l.attached) {
		l.log.Error("the Parley agent rejected the listener, which has stopped", "err", l.err)
	}
	close(l.detached)

	if l.aborting.Err() == nil { // otherwise abort counts and cancels the remaining jobs
		l.cancelOrphans(reasonDisconnected)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.changed.Await(&l.mu, nil, nil, func() bool { return len(l.queue) == 0 && l.workers == l.stuck })
	l.stopWatchdogLocked()
}

func (l *Listener) handlerTimeout() time.Duration { return cmp.Or(l.opts.Timeout, timeout.Default) }

// nextMessageID returns an ID for a published message. Its calls are not concurrent.
func (l *Listener) nextMessageID() string {
	l.lastID++
	return string(strconv.AppendUint(append(make([]byte, 0, 32), l.idPrefix...), l.lastID, 10))
}

// Shutdown stops the listener gracefully. The node leaves the listener's groups, and the handler finishes the
// messages that the agent has accepted for it. Later sends and requests go to another listener, or fail as not
// delivered. A job that the agent has lost track of in a restart is canceled, because its result could not be recorded.
//
// If ctx is done first, Shutdown stops the listener as [Listener.Close] does, but does not wait for the handlers.
// A handler that shuts down its own listener must do so in another goroutine.
func (l *Listener) Shutdown(ctx context.Context) error {
	l.drain()
	select {
	case <-l.done:
		return nil
	case <-ctx.Done():
		return l.abort(ctx, grace)
	}
}

// Close stops the listener immediately. It cancels the running handlers and waits for them to return, unless they
// are stuck, so a handler must not call it. The senders of their messages receive an unknown outcome, and a stored
// message is delivered again without using up an attempt.
//
// Queued messages go to another listener if there is one. If any accepted message was left unfinished, Close logs and
// returns an error that counts them. It is safe to call Close more than once, and after [Listener.Shutdown].
func (l *Listener) Close() error {
	err := l.abort(context.Background(), declineTime)
	<-l.done
	return err
}

// abort returns the unfinished messages to the agent and cancels the handlers. wait limits how long it waits for the
// agent's confirmation, without which its count of unhandled messages may be too low. ctx is the context of the
// Shutdown that timed out, if any.
func (l *Listener) abort(ctx context.Context, wait time.Duration) error {
	running, isFirst := l.beginAbort()
	// Let the agent learn of the abort before the handlers are canceled, or it would record their errors as results.
	var unconfirmed string
	select {
	case <-l.detached:
	case <-time.After(wait):
		unconfirmed = "at least "
	}
	dropped := l.interruptHandlers()
	if !isFirst || running == 0 && dropped == 0 && unconfirmed == "" {
		return nil
	}
	text := fmt.Sprintf("the listener for %q was stopped with %s running and %s%s not handled",
		l.opts.Topics[0], display.Count(running, "handler"), unconfirmed, display.Count(dropped, "queued message"))
	err := newError(api.CodeCanceled, "", text, nil)
	if ctx.Err() != nil {
		err = interrupted(ctx, "")
		err.Message = text
	}
	l.log.Warn("a Parley listener did not finish its messages", "err", err)
	return err
}

// beginAbort returns the queued messages to the agent, and then makes the connection report the abort. It returns the
// number of running handlers, and whether this is the first abort.
func (l *Listener) beginAbort() (running int, isFirst bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	isFirst, l.isAborted = !l.isAborted, true
	l.dequeueLocked(func(t *task) bool {
		l.dropLocked(t)
		return true
	})
	l.drain()
	l.requestAbort()
	return len(l.running), isFirst
}

func (l *Listener) interruptHandlers() (dropped int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isInterrupted = true
	for _, t := range l.running {
		t.cancel(nil)
	}
	return l.dropped
}

// Done returns a channel that is closed when the listener has stopped and all of its handlers have returned or are
// stuck. A handler is stuck if it is still running six seconds after its [HandlerTimeout].
//
// Once Done has been called, the listener stops with an error if stuck handlers occupy all of its slots. A worker should
// then exit, so that its supervisor restarts it.
func (l *Listener) Done() <-chan struct{} {
	l.isWatched.Store(true)
	return l.done
}

// Err returns the error that has stopped the listener. That happens if the agent rejects the listener, for example
// because its policy has changed, or if all of its slots are stuck; see [Listener.Done].
// Err returns nil for a listener that is active, or that the program stopped.
func (l *Listener) Err() error {
	if !await.IsClosed(l.detached) {
		return nil
	}
	if err := l.stuckErr.Load(); err != nil {
		return err
	}
	return l.err
}
