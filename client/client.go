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

	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/text/display"
)

const (
	defaultTimeout = 5 * time.Second

	// After a timeout, only the agent can tell that a message was not delivered. So that its report arrives in time, a
	// call tells the agent to give up as much as reserve before the deadline. The call itself waits until grace after
	// the deadline.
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
// Its calls and listeners share one connection to the agent's Unix socket, which it opens when it is first needed and
// again after the agent restarts. Call [Client.Shutdown] or [Client.Close] to release it.
//
// At most 1,024 calls and 16 MiB of bodies are in flight, and further calls wait. A node or group can use only a part of the
// free capacity, and a topic only a part of that, so a slow one does not block the calls to others. Concurrent calls can
// arrive in any order.
type Client struct {
	agent   *agentconn.Client
	link    *agentconn.Link
	timeout time.Duration
	log     *slog.Logger
	quiet   *ratelog.Log // rate-limits warnings that every call could repeat

	// The client closes in two stages. accepting is canceled first, which makes streams and waits fail with ErrClosed.
	// open is canceled later, which also fails the calls in flight.
	accepting, open      context.Context
	stopAccepting, close context.CancelFunc

	calls       activeCalls
	unconfirmed unconfirmed

	mu        sync.Mutex
	listeners map[*Listener]struct{}
	stopping  bool // new listeners are rejected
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
			return nil, publicError(context.Background(), withGoAdvice(err))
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
	c.link = c.agent.Link
	c.accepting, c.stopAccepting = context.WithCancel(context.Background())
	c.open, c.close = context.WithCancel(context.Background())
	return c, nil
}

// Shutdown closes the client gracefully. It first shuts down all listeners and subscriptions as [Listener.Shutdown]
// does, and their handlers can still make calls during that time. It then waits for the calls that were sent to the
// agent or are queued for it, and does a [Client.Flush]. Streams, waits for jobs and calls that are waiting for the agent
// to start fail with [ErrClosed], as do later calls.
//
// If ctx is done first, Shutdown cancels the handlers and calls, and returns an error that counts them.
// Call [Client.Close] afterwards to wait for those handlers to return.
func (c *Client) Shutdown(ctx context.Context) error {
	err := stopAll(c.stopListening(), func(l *Listener) error { return l.Shutdown(ctx) })
	c.stopCalling()
	if left := c.calls.wait(ctx); left > 0 {
		unfinished := interrupted(ctx, "")
		unfinished.Message = "the client was shut down with " + display.Count(left, "call") + " in flight"
		err = errors.Join(err, unfinished)
	}
	if ctx.Err() == nil {
		err = errors.Join(err, c.Flush(ctx))
	}
	return errors.Join(err, c.disconnect())
}

// Close closes the client immediately. It closes all listeners and subscriptions as [Listener.Close] does, and makes
// all calls and streams fail with [ErrClosed]. It waits for running handlers, so a handler must not call it.
// Its error also counts the messages of [Client.PublishAsync] that the agent has not confirmed.
//
// It is safe to call Close more than once, and after [Client.Shutdown].
func (c *Client) Close() error {
	listeners := c.stopListening()
	err := stopAll(listeners, func(l *Listener) error { return l.abort(context.Background(), declineTime) })
	c.stopCalling()
	err = errors.Join(err, c.disconnect()) // a handler may be blocked in a call that does not use the handler's context
	for _, l := range listeners {
		<-l.done
	}
	return err
}

func (c *Client) stopListening() []*Listener {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopping = true
	return slices.Collect(maps.Keys(c.listeners))
}

func stopAll(listeners []*Listener, stop func(*Listener) error) error {
	errs := make([]error, len(listeners))
	var stopping sync.WaitGroup
	for i, l := range listeners {
		stopping.Go(func() { errs[i] = stop(l) })
	}
	stopping.Wait()
	return errors.Join(errs...)
}

func (c *Client) stopCalling() {
	c.stopAccepting()
	c.calls.close()
}

// disconnect returns the error of a last Flush, which cannot block once the session has closed.
func (c *Client) disconnect() error {
	c.close()
	c.agent.Close()
	c.calls.wait(context.Background())
	return c.Flush(context.Background())
}
