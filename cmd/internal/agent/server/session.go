package server

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

const sessionResponse = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: " + api.UpgradeSession + "\r\n\r\n"

func (c *apiCall) session(ctx context.Context) (any, error) {
	if !strings.EqualFold(c.r.Header.Get("Upgrade"), api.UpgradeSession) {
		return nil, usage(`a session requires the header "Upgrade: %s"`, api.UpgradeSession).withStatus(http.StatusUpgradeRequired)
	}
	c.sessions.Add(1) // package http does not wait for a hijacked connection
	defer c.sessions.Done()
	conn, buffered, err := http.NewResponseController(c.w).Hijack()
	if err != nil {
		return nil, fmt.Errorf("cannot upgrade the HTTP connection: %w", err)
	}
	defer conn.Close()
	defer context.AfterFunc(c.base.ctx, func() { _ = conn.SetDeadline(time.Now().Add(c.limits.closeGrace)) })()
	if _, err := conn.Write([]byte(sessionResponse)); err != nil {
		return nil, nil // the client is gone
	}
	early, _ := buffered.Peek(buffered.Reader.Buffered())
	cfg := c.sessionConfig(c.rights)
	cfg.IsLocal = true
	cfg.Requests = newRequestBudget(c.limits.queries)
	cfg.Check = checkMessage
	cfg.Fault = func(err error, isMessage bool, wording string) *api.Fault {
		if wording == frame.WordingCommand {
			return c.fault(err, isMessage, api.CommandLine)
		}
		return c.fault(err, isMessage, sessionWording(wording))
	}
	cfg.Lost = func(int) {}
	// Do not use ctx, which is cancelled as soon as a client closes the connection, even if its frames are still
	// unread.
	session.Serve(c.base.ctx, session.NewSocketConn(conn, early), cfg)
	return nil, nil
}

func (b *base) sessionConfig(caller rights.Rights) session.Config {
	return session.Config{
		Agent: joinedAgent{b.agent, b, caller}, Log: b.log, Rights: caller,
		FastPath: b.agent.FastPath(), Memory: b.agent.SessionMemory(), Maps: b.agent.Maps(),
		Calls: b.limits.inFlight, Window: b.limits.window, Timeout: defaultCallTimeout, HandlerTimeout: runner.DefaultTimeout,
		Waits: waitBudget{b}, Detached: b.ctx, Closing: b.closing,
	}
}

// joinedAgent wraps a Backend so that a session's calls wait for the join, as the routes do.
type joinedAgent struct {
	Backend
	base   *base
	caller rights.Rights
}

func (a joinedAgent) Deliver(ctx context.Context, d api.Delivery) (api.Result, error) {
	return a.base.deliverFor(ctx, a.caller, d)
}

func (a joinedAgent) Audience(ctx context.Context, to api.SendOptions) (api.Audience, error) {
	return a.base.audience(ctx, to)
}

func (a joinedAgent) Job(ctx context.Context, call api.JobCall) (api.Job, error) {
	return a.base.jobFor(ctx, a.caller, call)
}

func (a joinedAgent) Subscribe(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return func(yield func(api.ListenerEvent, error) bool) {
		if err := a.AwaitJoin(ctx); err != nil {
			if ctx.Err() == nil {
				yield(api.ListenerEvent{}, err)
			}
			return
		}
		a.Backend.Subscribe(ctx, opts)(yield)
	}
}
