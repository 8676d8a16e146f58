package client

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/ratelog"
)

const (
	defaultTimeout = 5 * time.Second

	// The agent often knows that a message was not delivered, whereas the client alone would have to report an unknown
	// outcome. To get that report even on a busy machine, a call makes the agent give up as much as reserve before the
	// deadline, and waits for grace beyond the deadline.
	reserve = 250 * time.Millisecond
	grace   = 50 * time.Millisecond
)

// Config configures a [Client]. The zero value selects the local agent in the same way as the parley command.
type Config struct {
	// Socket is the path of the agent's control socket, and Agent is the name of a local agent. Set at most one.
	//
	// If both are empty, the environment variable PARLEY_SOCKET or PARLEY_AGENT applies. Without those, the client
	// uses the only agent in PARLEY_SOCKET_DIR or the default socket directories. After it has found that agent, it
	// never switches to an agent with another name.
	Socket string
	Agent  string

	// Timeout limits calls whose context has no deadline. The default is 5 seconds.
	Timeout time.Duration

	// Logger receives the problems that no call can return, such as a lost connection or a panic in a handler.
	// The default is [slog.Default].
	Logger *slog.Logger
}

// Client is a client of one local agent. It is safe for concurrent use, and a program normally needs only one.
//
// A Client opens connections to the agent's Unix socket as it needs them, and replaces them after the agent restarts.
// Call [Client.Shutdown] or [Client.Close] to release them.
type Client struct {
	agent   *agentconn.Client
	timeout time.Duration
	log     *slog.Logger
	quiet   *ratelog.Log // for warnings that every call may repeat

	open  context.Context // canceled when calls and streams must fail with ErrClosed
	close context.CancelFunc
	calls await.TaskGroup // excludes streams, because a loop over a stream may call Close

	mu        sync.Mutex
	listeners map[*Listener]struct{}
	stopping  bool // no listener may be added
}

// New returns a Client. It fails only if the configuration is invalid, and does not connect, so it succeeds even if
// the agent is not running yet. To check that the agent is available, call [Client.Members].
func New(cfg Config) (*Client, error) {
	path, name := cfg.Socket, cfg.Agent
	if path != "" && name != "" {
		return nil, usage("Config.Socket and Config.Agent both select an agent; set only one of them")
	}
	if path == "" && name == "" {
		path, name = os.Getenv("PARLEY_SOCKET"), os.Getenv("PARLEY_AGENT")
	}
	if path != "" && name != "" {
		return nil, usage("PARLEY_SOCKET and PARLEY_AGENT both select an agent; set only one of them")
	}
	if path != "" {
		if _, err := socket.Choose(path, ""); err != nil {
			return nil, publicError(context.Background(), inGoWords(err))
		}
	}
	if cfg.Timeout < 0 {
		return nil, usage("Config.Timeout is %v; it must not be negative", cfg.Timeout)
	}
	c := &Client{
		agent:     agentconn.NewForLibrary(path, name),
		timeout:   cmp.Or(cfg.Timeout, defaultTimeout),
		log:       cmp.Or(cfg.Logger, slog.Default()),
		quiet:     ratelog.New(cmp.Or(cfg.Logger, slog.Default())),
		listeners: make(map[*Listener]struct{}),
	}
	c.agent.Grace, c.agent.Reserve = grace, reserve
	c.open, c.close = context.WithCancel(context.Background())
	return c, nil
}

// Shutdown closes the client gracefully. It first shuts down all listeners and subscriptions as [Listener.Shutdown]
// does, and their handlers can still make calls during that time. The remaining calls and streams then fail with
// [ErrClosed], as do later ones.
//
// If ctx is done first, Shutdown cancels the handlers and returns an error that counts the unfinished messages.
// Call [Client.Close] afterwards to wait for those handlers to return.
func (c *Client) Shutdown(ctx context.Context) error {
	return c.stop(func(l *Listener) error { return l.Shutdown(ctx) })
}

// Close closes the client immediately. It closes all listeners and subscriptions as [Listener.Close] does, and makes
// all calls and streams fail with [ErrClosed]. It waits for running handlers, so a handler must not call it.
//
// It is safe to call Close more than once, and after [Client.Shutdown].
func (c *Client) Close() error {
	return c.stop(func(l *Listener) error {
		err := l.abort(context.Background(), declineTime)
		c.close() // a handler may be blocked in a call that does not use the handler's context
		<-l.done
		return err
	})
}

// stop stops all listeners concurrently, and then the calls.
func (c *Client) stop(stopListener func(*Listener) error) error {
	c.mu.Lock()
	c.stopping = true
	listeners := slices.Collect(maps.Keys(c.listeners))
	c.mu.Unlock()

	errs := make([]error, len(listeners))
	var stopping sync.WaitGroup
	for i, l := range listeners {
		stopping.Go(func() { errs[i] = stopListener(l) })
	}
	stopping.Wait()

	c.close()
	c.calls.Close()
	c.calls.Wait()
	c.agent.Close()
	return errors.Join(errs...)
}

// untilClosed returns a context that is also canceled, with the cause ErrClosed, when the client closes.
func (c *Client) untilClosed(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if c.open.Err() != nil {
		cancel(ErrClosed)
	}
	stop := context.AfterFunc(c.open, func() { cancel(ErrClosed) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// call is await with the default timeout.
func (c *Client) call(ctx context.Context, unsent string, try func(context.Context) error) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.timeout)
		defer cancel()
	}
	return c.await(ctx, unsent, try)
}

// await runs try, and repeats it while the agent is unavailable and the attempt cannot have had any effect. It
// returns nil or an *Error. unsent is the outcome if no attempt is made, and is empty for a call without a message.
func (c *Client) await(ctx context.Context, unsent string, try func(context.Context) error) error {
	ctx, cancel := c.untilClosed(ctx)
	defer cancel()
	if ctx.Err() != nil {
		return interrupted(ctx, unsent)
	}
	if !c.calls.Enter() {
		return errClosed(unsent)
	}
	defer c.calls.Leave()
	err := agentconn.Reconnect(ctx, func(func()) (bool, error) {
		err := try(ctx)
		f, ok := errors.AsType[*api.Fault](err)
		return ok && f.Code == api.CodeUnreachable && (f.Outcome == api.NotDelivered || f.Outcome == unsent), err
	})
	return publicError(ctx, err)
}

// follow runs a stream across restarts of the agent. stream calls started once the agent has accepted it, and
// returns nil if it is no longer wanted. follow returns the latest failure if ctx is done or the failure is permanent.
func follow(ctx context.Context, log *slog.Logger, stream func(started func()) error) error {
	var hasStarted, isDown bool
	return agentconn.Reconnect(ctx, func(resetBackoff func()) (bool, error) {
		err := stream(func() {
			resetBackoff()
			if isDown {
				log.Info("connected to the Parley agent")
			}
			hasStarted, isDown = true, false
		})
		again := agentconn.IsUnreachable(err) || hasStarted && err != nil && !isPermanent(err)
		if again && !isDown && ctx.Err() == nil {
			isDown = true
			log.Warn("waiting for the Parley agent", "err", publicError(ctx, err))
		}
		return again, err
	})
}

// isPermanent reports whether the agent would reject a stream again.
func isPermanent(err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && slices.Contains([]api.Code{api.CodeUsage, api.CodeForbidden, api.CodeRefused, api.CodeNoMap}, f.Code)
}

// stream implements an iterator that resumes after a restart of the agent. connect yields the items of one
// connection, and returns nil if the loop has finished or ctx is done.
func stream[T any](parent context.Context, c *Client, log *slog.Logger, yield func(T, error) bool,
	connect func(ctx context.Context, started func(), yield func(T) bool) error) {
	ctx, cancel := c.untilClosed(parent)
	defer cancel()
	wanted := true
	err := follow(ctx, log, func(started func()) error {
		return connect(ctx, started, func(item T) bool {
			wanted = yield(item, nil)
			return wanted
		})
	})
	var zero T
	switch {
	case !wanted, parent.Err() != nil:
	case ctx.Err() != nil:
		yield(zero, interrupted(ctx, ""))
	default:
		yield(zero, publicError(ctx, err))
	}
}
