package cli

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/text/display"
)

// defaultGrace is the default --grace of a listener. It fits within the 10 s that "docker stop" allows.
const defaultGrace = 8 * time.Second

type followOptions struct {
	handlerOptions
	command.AgentOptions
	count           int
	grace           time.Duration
	wait, json, raw bool

	jsonFrom, rawFrom command.Source
}

func (o *followOptions) Flags(f *command.Flags) {
	f.Bool(&o.wait, "wait", "wait for the agent if it is not running yet").Alias("w")
	f.Bool(&o.raw, "raw", "print only the bodies, each followed by a newline").Alias("r").Source(&o.rawFrom)
	f.JSON(&o.json).Source(&o.jsonFrom)
	o.AgentOptions.Flags(f)
}

func (o *followOptions) printer(c *command.Invocation, spec runner.Spec) (func(api.Message) error, error) {
	switch {
	case o.raw && o.json && o.rawFrom == o.jsonFrom:
		return nil, usage("--raw and --json are different output formats; use only one of them")
	case o.raw && (!o.json || o.rawFrom > o.jsonFrom):
		return func(m api.Message) error { return c.PrintBodyLine(m.Body) }, nil
	case spec.Line != "" || spec.Watch:
		return messagePrinter(c, o.json, maxLoggedBody), nil
	}
	return messagePrinter(c, o.json, api.MaxMessage), nil
}

// follow runs spec on the local agent until a signal arrives or --count is reached. It reconnects if the agent
// restarts.
func (o *followOptions) follow(ctx context.Context, c *command.Invocation, spec runner.Spec, announce func(agent string)) error {
	if o.count < 0 {
		return usage("--count must be at least 0")
	}
	print, err := o.printer(c, spec)
	if err != nil {
		return err
	}
	c.QueueLog(&c.Stderr, slog.NewTextHandler(c.Stderr, nil))
	var flush func() error
	if spec.Line == "" {
		c.BufferOutput()
		flush = c.Flush
	}
	spec.Limit, spec.AnswerTimeout = o.count, o.grace
	return command.Interruptible(ctx, func(ctx context.Context) error {
		if spec.Worker {
			if err := shell.Check(ctx, spec.Line); err != nil {
				return usage("--worker: %v", err)
			}
		}
		if spec.Line != "" {
			defer exitAtSecondSignal(ctx)()
		}
		switch {
		case spec.Line == "":
			defer exitIfOutputBlocks(ctx, c, o.grace)()
		case o.raw: // the bodies are data, so their reader sets the pace
			defer exitIfOutputBlocks(ctx, c, o.grace+shell.StopTime)()
		default: // the command handles the messages, so standard output is only a log of them
			defer awaitOutput(ctx, c, c.QueueLog(&c.Stdout, slog.NewTextHandler(c.Stderr, nil)))
		}
		f := &follower{AgentOptions: o.AgentOptions, wait: o.wait, call: c}
		r := runner.Start(spec, runner.Config{
			Env: o.agentVariables(c), Print: print, Flush: flush,
			Grace: max(o.grace, time.Nanosecond), // to the runner, 0 means no limit
			Attached: func(agent string) {
				f.name, f.attached = agent, true
				announce(agent)
			},
			Output: func(line string) { c.Notice("%s", line) },
			Warn:   func(text string) { c.Notice("%s", text) },
			Failed: func(err error, pause time.Duration) {
				c.Notice("%s; restarting it in %s", display.Line(err.Error()), short(pause))
			},
		})
		defer r.Close()
		ctx, stop := drainOnSIGTERM(ctx)
		defer stop()
		return f.stayAttached(ctx, r.Done, func(ctx context.Context, agent *admin.Client) error {
			return r.Serve(ctx, agent.Receiver())
		})
	})
}

// awaitOutput waits for the reader of standard output, as any command in a pipeline does, unless a signal has arrived.
func awaitOutput(ctx context.Context, c *command.Invocation, output *ratelog.Queue) {
	if unwritten := output.Drain(ctx); unwritten > 0 {
		c.Notice("exiting without printing %s, because standard output is not being read", display.Count(unwritten, "handled message"))
	}
}

// agentVariables returns the environment variables that make parley commands inside a handler use the listener's
// agent. It returns nil if the environment already selects an agent.
func (o *followOptions) agentVariables(c *command.Invocation) []string {
	switch {
	case c.Getenv("PARLEY_AGENT") != "", c.Getenv("PARLEY_SOCKET") != "", c.Getenv("PARLEY_CONTEXT") != "":
		return nil
	case o.SocketFrom == command.FromFlag:
		path, _ := filepath.Abs(o.Socket) // the command may change its directory
		return []string{"PARLEY_SOCKET=" + path}
	case o.AgentFrom == command.FromFlag:
		return []string{"PARLEY_AGENT=" + o.Agent}
	}
	return nil
}

func drainOnSIGTERM(ctx context.Context) (context.Context, func()) {
	draining, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		cause := context.Cause(ctx)
		if sig, ok := errors.AsType[*command.SignalError](cause); ok && sig.Signal == syscall.SIGTERM {
			cause = runner.ErrDrain
		}
		cancel(cause)
	})
	return draining, func() {
		stop()
		cancel(nil)
	}
}

// exitAtSecondSignal exits the process if another signal arrives after the one that cancelled ctx. stop removes the
// handler.
func exitAtSecondSignal(ctx context.Context) (stop func()) {
	done := make(chan struct{})
	unwatch := context.AfterFunc(ctx, func() {
		first, ok := errors.AsType[*command.SignalError](context.Cause(ctx))
		if !ok {
			return
		}
		signals := make(chan os.Signal, 1)
		signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
		defer signal.Stop(signals)
		command.SkipEchoes(first.Signal, signals, done)
		select {
		case s := <-signals:
			exitImmediately(s)
		case <-done:
		}
	})
	return func() {
		unwatch()
		close(done)
	}
}

// exitIfOutputBlocks exits the process if it is still running a second after the grace period that a signal started,
// because a write to standard output cannot be cancelled. stop prevents the exit.
func exitIfOutputBlocks(ctx context.Context, c *command.Invocation, grace time.Duration) (stop func()) {
	running, stop := context.WithCancel(context.Background())
	context.AfterFunc(ctx, func() {
		if first, ok := errors.AsType[*command.SignalError](context.Cause(ctx)); ok && await.Sleep(running, grace+time.Second) {
			c.Notice("exiting without printing the remaining messages, because standard output was not read within %s; see --grace", short(grace))
			exitImmediately(first.Signal)
		}
	})
	return stop
}

// A follower stays attached to the local agent across agent restarts.
type follower struct {
	command.AgentOptions
	wait     bool // wait for an agent that has not started yet
	call     *command.Invocation
	path     string // socket path of the latest attempt
	name     string // the agent's name, once attached
	attached bool   // whether the latest attempt attached
}

// A serveFunc uses one connection to the agent. It must set follower.name and follower.attached once it is attached.
type serveFunc func(context.Context, *admin.Client) error

func (f *follower) stayAttached(ctx context.Context, done func() bool, serve serveFunc) error {
	first := true
	var result error
	_ = agentconn.Reconnect(ctx, func(connected func()) (again bool, _ error) {
		f.attached = false
		err := f.attach(ctx, serve)
		fault, _ := errors.AsType[*api.Fault](err)
		switch {
		case fault == nil || fault.Code != api.CodeUnreachable || f.name == "" && !f.wait:
			result = err
			return false, nil
		case ctx.Err() != nil, done():
			return false, nil
		case f.attached:
			connected()
			f.call.Notice("the agent %s has stopped; waiting for it to start again", f.name)
		case first:
			f.call.Notice("waiting for the agent to start")
		}
		first = false
		return true, nil
	})
	return result
}

func (f *follower) attach(ctx context.Context, serve serveFunc) error {
	agent, err := f.findAgent(ctx)
	if err != nil {
		return err
	}
	defer agent.Close()
	f.path = agent.Path()
	return serve(ctx, agent)
}

// findAgent returns the agent to attach to. When reconnecting, it searches by name, because the socket may move if the
// agent is restarted from another login session.
func (f *follower) findAgent(ctx context.Context) (*admin.Client, error) {
	if f.name == "" {
		return (&localOptions{AgentOptions: f.AgentOptions}).agent(ctx, f.call)
	}
	if f.Socket == "" {
		if path, err := socket.Choose("", cmp.Or(f.Agent, f.name)); err == nil { // can fail if the socket is not named after the agent
			return admin.New(path), nil
		}
	}
	return admin.New(f.path), nil
}
