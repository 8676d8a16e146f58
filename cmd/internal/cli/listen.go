package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/runner"
	"github.com/parley-mesh/parley/cmd/internal/shell"
	"github.com/parley-mesh/parley/cmd/internal/socket"
	"github.com/urfave/cli/v2"
)

// reattachPause is the time between attempts to find the agent.
const reattachPause = 100 * time.Millisecond

func (p *program) listenCommand() *cli.Command {
	return &cli.Command{
		Name: "listen", Category: "Messages",
		Usage: "print or answer the messages that arrive at the local agent",
		Description: `A listener prints each message of its topics, and a printed message counts as handled.
With --watch it does not count: use that to look at the messages of a worker. Without
--topic a listener gets all topics; "orders.*" means all that begin with "orders.".
A star before the end stands for one token: "orders.*.new".

With --exec, the listeners of a topic share its messages and run COMMAND for each. The
body is the command's standard input, and its standard output is the reply. An exit
code other than 0 is an error at the sender, with the command's standard error.

   PARLEY_FROM    the sending node
   PARLEY_PROVEN  "yes" if a certificate proves PARLEY_FROM
   PARLEY_REMOTE  the sender's address
   PARLEY_TO      the group that the message was sent to, if any
   PARLEY_TOPIC   the topic
   PARLEY_KIND    push, send, request, broadcast or outbox
   PARLEY_ID      the same for each repeat of a message
   PARLEY_HEADER_NAME  each header: PARLEY_HEADER_TRACEPARENT

With --worker, COMMAND keeps running. It reads one message at a time, a line as --json
prints it, and answers with one flushed line:

   {"id":ID,"body":"the reply"}  or "body_base64"; ID is that of the message
   {"id":ID,"error":"why"}

A worker is restarted when it ends, writes any other line, or has not answered --grace
after the sender gave up. --parallel starts several.

With --group workers, the node is a member of @workers while the listener runs. It gets
a message of the group only when fewer than --parallel commands run.

When the agent stops, the listener waits for it and attaches again. After SIGTERM it
accepts no further messages and gives running commands the time of --grace. A command is killed
when its sender gives up, when the agent dies, and at an interrupt. After kill -9 of
the listener only Linux kills the command, and not the command's children.

Messages of one outbox to this node come in order, one at a time. One comes again if the command
fails or takes more than 10 seconds with its wait for a slot,
or if listener or agent die before it is
acknowledged. After ten failures its sender sets it aside ("parley outbox ls").

Plain messages of SP programs ("parley help addr") have the empty topic and are shown
as from plain@ADDRESS. Only a command answers their requests. SP has no error reply, so
a failed command leaves such a request unanswered.

A line shows the first 256 bytes of a body. --json has all of it, as "body", or as
"body_base64" when it is not text.`,
		CustomHelpTemplate: `
$ parley listen # until Ctrl-C
$ parley listen --topic 'orders.*' --topic alerts --json # until Ctrl-C
$ parley listen --topic time --exec date &
$ parley listen --topic shout --exec 'tr a-z A-Z' &
$ parley listen --group workers --parallel 2 --topic hash --exec sha256sum &
$ parley listen --topic size --worker 'jq -c --unbuffered "{id, body: .size}"' &
$ parley listen --watch --json | jq -r .body # until Ctrl-C`,
		Flags: slices.Concat(handlerFlags(), []cli.Flag{
			integer("count", "c", "end after `N` messages; 0: never", 0),
			period("grace", "", "after SIGTERM, let running commands finish within this `TIME`", defaultGrace),
			boolean("watch", "", "only show messages: they do not count as handled"),
			boolean("wait", "w", "if the agent does not run yet, wait for it"),
			jsonFlag(),
		}, agentAddressFlags()),
		Action: p.verb("listen", 0, 0, (*call).listen),
	}
}

func (c *call) listen() error {
	spec, err := readHandlerSpec(c.Context)
	if err != nil {
		return usage("--%v", err)
	}
	return c.follow(spec)
}

// follow runs the listeners of spec at the local agent.
func (c *call) follow(spec handlerSpec) error {
	n, opts := spec.listeners()
	spec.grace, opts.Watch, opts.Limit = c.Duration("grace"), c.Bool("watch"), c.Int("count")
	switch {
	case opts.Limit < 0:
		return usage("--count must be at least 0")
	case opts.Limit > 0 && n > 1:
		return usage("--count with --worker needs --parallel 1")
	case opts.Watch && (opts.Answer || len(opts.Groups) > 0):
		return usage("--watch and --exec, --worker or --group do not go together: a watcher handles no messages")
	}
	return c.interruptible(func(ctx context.Context) error {
		if spec.worker {
			return c.listenWithWorkers(ctx, spec, n, opts)
		}
		var run runner.Func
		if spec.command != "" {
			run = runner.Exec(spec.command)
		}
		return (&follower{call: c, opts: opts, subscribes: spec.subscribes}).stayAttached(ctx, run)
	})
}

// listenWithWorkers runs n workers, until ctx ends or one of them cannot listen.
func (c *call) listenWithWorkers(ctx context.Context, spec handlerSpec, n int, opts api.ListenOptions) error {
	if err := shell.Check(ctx, spec.command); err != nil {
		return usage("--worker: %v", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	errs := make([]error, n)
	var all sync.WaitGroup
	for i := range n {
		s := runner.Restarter{
			Command: spec.command, Worker: spec.worker, Grace: spec.grace, Serve: (&follower{call: c, opts: opts, subscribes: spec.subscribes}).stayAttached,
			Output: func(line string) { c.say("%s", line) },
			Failed: func(err error, pause time.Duration) {
				c.say("%s; restarting it in %s", display.Line(err.Error()), short(pause))
			},
		}
		all.Go(func() {
			defer cancel()
			errs[i] = s.Run(ctx)
		})
	}
	all.Wait()
	return cmp.Or(errs...)
}

// follower attaches a listener to each instance of the local agent.
type follower struct {
	*call
	opts       api.ListenOptions
	subscribes bool
	finished   int            // messages that count toward opts.Limit
	client     *client.Client // of the latest attachment
	name       string         // of the agent, once attached
}

// stayAttached listens until ctx ends or the limit is reached.
func (f *follower) stayAttached(ctx context.Context, run runner.Func) error {
	for first := true; !f.atLimit(); first = false {
		attached, err := f.attach(ctx, run)
		fault, _ := errors.AsType[*api.Fault](err)
		switch {
		case fault == nil || fault.Code != api.CodeUnreachable || f.name == "" && !f.Bool("wait"):
			return err
		case ctx.Err() != nil, f.atLimit():
			return nil
		case attached:
			f.say("the agent %s has stopped; waiting for it to start again", f.name)
		case first:
			f.say("waiting for the agent to start")
		}
		select {
		case <-time.After(reattachPause):
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}

func (f *follower) atLimit() bool { return f.opts.Limit > 0 && f.finished >= f.opts.Limit }

// findAgent returns the agent to attach to. After the first time that is the agent of the
// same name, whose socket is in another directory if it was restarted from another session.
func (f *follower) findAgent() (*client.Client, error) {
	if f.name == "" {
		return f.agent()
	}
	if f.String("socket") != "" {
		return f.client, nil
	}
	path, err := socket.Choose("", cmp.Or(f.String("agent"), f.name))
	if err != nil {
		return f.client, nil // its socket may not be named after it
	}
	return client.New(path), nil
}

// attach listens at one instance of the agent.
func (f *follower) attach(ctx context.Context, run runner.Func) (attached bool, err error) {
	if f.client, err = f.findAgent(); err != nil {
		return false, err
	}
	defer f.client.Close()
	l := &runner.Listener{Agent: sourceAt(f.client, f.subscribes), Opts: f.opts, Run: run, Print: f.messagePrinter(f.Bool("json")), Warn: f.say, Grace: f.Duration("grace")}
	if f.Bool("raw") {
		l.Print = f.printBody
	}
	l.Opts.Limit = max(f.opts.Limit-f.finished, 0)
	l.Attached = func(agent string) {
		f.name = agent
		if f.subscribes {
			f.say("%s", subscribedText(agent, f.opts))
			return
		}
		f.say("listening at %s to %s", agent, scopeText(f.opts.Topics, f.opts.Groups))
	}
	err = l.Serve(ctx)
	f.finished += int(l.Finished.Load())
	return l.Session != "", err
}

// messagePrinter returns a function that writes a message to standard output.
func (c *call) messagePrinter(asJSON bool) func(api.Message) error {
	return func(m api.Message) error {
		if asJSON {
			return c.line(m.Heard())
		}
		_, err := fmt.Fprintln(c.Stdout, m.Line())
		return err
	}
}
