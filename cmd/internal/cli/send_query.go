package cli

import (
	"cmp"
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

// This file implements "parley request --all".

const queryHelp = `

With --all, the request goes to every node of --to. BODY is optional, and standard input is read
only for "-". Replies are printed as they arrive, each line after the name of its node. Nodes that
have failed or left in the last 30 seconds count as failures, unless you pass --alive. Nodes that
left earlier appear only if --to names them. --json prints one object for each node. The exit code
is 6 if any node failed, and 3 if there is none.

--timeout applies to each node. A handler that has started runs to its end, even after that
timeout or Ctrl-C. For a rolling restart, use --parallel 1 --fail-fast. If it stops, the summary
shows the command that resumes it.`

const queryHeading = "Ask every node"

// queryOptions are --all and its related flags, except --parallel, which is in linesOptions.
type queryOptions struct {
	enabled  bool
	to       []string
	toFrom   command.Source
	alive    bool
	failFast bool
}

func (o *queryOptions) declare(f *command.Flags, completeTarget command.Completer) {
	f.Bool(&o.enabled, "all", "send to every node of --to, and print all replies").Dangerous().Heading(queryHeading).CommandLineOnly()
	f.List(&o.to, "to", "with --all: the `TARGET`, which is a group such as @role=web, names such as web1,web2, or '*' for all nodes").
		Source(&o.toFrom).Complete(completeTarget).Heading(queryHeading).CommandLineOnly()
	f.Bool(&o.alive, "alive", "with --all: ignore nodes that have failed or left").Heading(queryHeading).CommandLineOnly()
	f.Bool(&o.failFast, "fail-fast", "with --all: send no further requests after a node has failed").Heading(queryHeading).CommandLineOnly()
}

// checkUnused rejects the flags that require --all. Call it only if --all is not set.
func (o *queryOptions) checkUnused() error {
	switch {
	case o.toFrom.Given():
		return usage("--to requires --all; to ask one node, use parley request NODE [BODY]")
	case o.alive:
		return usage("--alive requires --all")
	case o.failFast:
		return usage("--fail-fast requires --all")
	}
	return nil
}

func (o *requestOptions) requestAll(ctx context.Context, c *command.Invocation) error {
	target, err := o.all.target(c)
	if err != nil {
		return err
	}
	q, err := o.query(c, target)
	if err != nil {
		return err
	}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		connecting, cancel := context.WithTimeout(ctx, q.Timeout)
		defer cancel()
		return o.connect(connecting, c, func(_ context.Context, m admin.Cluster) error {
			audience, err := findAudience(ctx, m, q)
			if err == nil {
				err = rejectNodeAsBody(ctx, m, q, c.Arg(target.bodyAt))
			}
			if err != nil {
				return err
			}
			readsInput := o.file == "-" || c.Arg(target.bodyAt) == "-"
			resume := resumeHint{call: c, order: audience.Nodes, bodyArgs: c.Args[target.bodyAt:], readsInput: readsInput}
			report := newQueryReport(c, q, audience, o.json, resume)
			q.OnWatch = report.noteWatch
			return runQuery(ctx, m, q, audience, report)
		})
	})
}

// runQuery runs q and reports its results. If standard output closes, for example when Ctrl-C kills a pipeline, the
// query stops, but the summary is still printed.
func runQuery(ctx context.Context, m admin.Cluster, q api.Query, audience api.Audience, report *queryReport) error {
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(pipe)
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var printErr error
	for reply := range q.Run(ctx, audience, report.tracking(m.Deliver)) {
		if err := report.print(reply); err != nil {
			printErr = err
			stop(err)
		}
	}
	return cmp.Or(report.finish(), printErr)
}

func (o *requestOptions) query(c *command.Invocation, target queryTarget) (api.Query, error) {
	if err := o.checkQueryFlags(); err != nil {
		return api.Query{}, err
	}
	to, err := o.options(target.nodes)
	if err != nil {
		return api.Query{}, err
	}
	to.Alive = o.all.alive
	d, err := o.emptyMessage(api.KindRequest, to)
	if err != nil {
		return api.Query{}, err
	}
	q := api.Query{SendOptions: to, Headers: d.Headers, Timeout: o.timeout, Parallel: o.lines.parallel, FailFast: o.all.failFast}
	if err := q.Check(); err != nil {
		return q, err
	}
	if len(c.Args) > target.bodyAt || o.file != "" {
		q.Body, err = messageBody(c, target.bodyAt, o.file)
	}
	return q, err
}

func (o *requestOptions) checkQueryFlags() error {
	switch {
	case o.lines.enabled:
		return usage("--all cannot be combined with --lines; use only one of them")
	case max(o.lines.keepGoingFrom, o.lines.fromLineFrom) == command.FromFlag:
		return usage("--keep-going and --from-line require --lines; --all continues after a failure unless you pass --fail-fast")
	case o.lines.parallelFrom.Given() && o.lines.parallel < 1:
		return usage("--parallel is %d; it must be between 1 and %d", o.lines.parallel, api.MaxParallel)
	case o.timeout <= 0:
		return usage("--timeout is %v; it must be greater than 0", o.timeout)
	}
	return nil
}

func findAudience(ctx context.Context, m admin.Cluster, q api.Query) (api.Audience, error) {
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	audience, err := m.Audience(ctx, q.SendOptions)
	if err != nil && (q.Node == "" || q.Group() != "") {
		err = explainMiss(ctx, m, api.Miss{Kind: api.KindRequest, Node: q.Node, Topic: q.Topic}, err)
	}
	return audience, err
}
