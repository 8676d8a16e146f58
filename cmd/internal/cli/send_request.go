package cli

import (
	"bytes"
	"cmp"
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

func requestCommand() *command.Command {
	return &command.Command{
		Name: "request", Category: "Messages", Args: "NODE [BODY]", MaxArgs: 2,
		Summary: "send a request (RPC) to a node, or to --all",
		Description: `The reply comes from "parley listen --exec COMMAND" on NODE, or from a program that embeds
Parley. If there is neither, the exit code is 7. If NODE is a group such as @workers, one
free member replies, and its name is printed to standard error.

A file or pipe gets the exact bytes of the reply. On a terminal, control characters are
escaped and a final newline is added. --json prints one object, with the reply as "body", or
as "body_base64" if it is not text. PARLEY_JSON and the "json" key do not change the format
of a single reply, only of a failure. If the handler's command fails, its output is printed to
standard error; with --json, the error has it as "body", along with "exit_code".` + queryHelp + linesHelp + linesOrderHelp + `
Each reply is printed on one line, with newlines escaped as \n. A failed line prints an empty line.`,
		Examples: `
$ parley request node2 "what time is it?"
$ parley request node2 --topic thumbnail --file cat.jpg > cat-small.jpg
$ parley request node2 --json status
$ parley request --all --to '*' --json status
$ parley request --all --to @role=web --topic version nginx
$ parley request --all --to @role=web --topic restart nginx --parallel 1 --fail-fast --timeout 2m
$ seq 100 | parley request --lines node2
$ parley request --join 10.0.0.5:7946 --identity alice node2 status`,
		Options: command.New[requestOptions],
	}
}

type requestOptions struct {
	messageOptions
	jsonFrom command.Source
	all      queryOptions
}

func (o *requestOptions) Flags(f *command.Flags) {
	o.topicFlag(f)
	o.fileFlag(f)
	o.ttlFlag(f)
	o.keyFlag(f)
	o.ownerFlag(f)
	o.idempotentFlag(f)
	o.headerFlag(f)
	o.waitFlag(f)
	f.JSON(&o.json).Source(&o.jsonFrom)
	o.all.declare(f, o.completeTargets)
	o.lines.parallelAlso = "; with --all, ask up to N nodes concurrently (default: 32)"
	o.lines.Flags(f)
	o.clusterOptions.Flags(f)
	f.CompleteArgs(o.completeNodes)
}

func (o *requestOptions) Run(ctx context.Context, c *command.Invocation) error {
	if err := rejectServer(c, o.Socket); err != nil {
		return err
	}
	if o.all.enabled {
		return o.requestAll(ctx, c)
	}
	if err := o.all.checkUnused(); err != nil {
		return err
	}
	switch {
	case len(c.Args) == 0:
		return usage("missing argument; usage: parley request NODE [BODY], or parley request --all --to TARGET [BODY]")
	case o.lines.parallelFrom == command.FromFlag && !o.lines.enabled:
		return usage("--parallel requires --lines or --all")
	}
	to, err := o.target(c, api.KindRequest)
	if err != nil {
		return err
	}
	if o.lines.enabled {
		return o.sendLines(ctx, c, api.KindRequest, to, 1)
	}
	d, err := o.message(c, api.KindRequest, to, 1)
	if err != nil {
		return err
	}
	return o.withReceiver(ctx, c, d, func(ctx context.Context, m admin.Cluster) error {
		start := time.Now()
		r, err := m.Deliver(ctx, d)
		if err != nil {
			// Print to standard error, because scripts expect only a reply on standard output.
			if output := faultOf(err).Output; len(output) > 0 && !o.json {
				c.Notice("%s", bytes.TrimRight(bytes.ReplaceAll(output, []byte("\r\n"), []byte("\n")), "\n"))
			}
			return err
		}
		// Only the flag selects JSON here, because existing scripts set PARLEY_JSON for other commands and expect a
		// bare reply.
		if o.json && o.jsonFrom == command.FromFlag {
			return c.PrintJSON(sentOf(d, r, time.Since(start)))
		}
		if to.Group() != "" {
			c.Notice("handled by %s", cmp.Or(r.Member, to.Node))
		}
		return c.PrintBody(r.Reply)
	})
}
