package cli

import (
	"cmp"
	"context"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/admin"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/display"
	"github.com/parley-mesh/parley/internal/suggest"
)

// This file has "parley request --all".

const queryHelp = `

With --all, the request goes to every member of @GROUP, or to every node if the group is '*' or omitted.
BODY is optional. Replies are printed as they arrive, each line after the name of its node.
Every node appears once, including nodes that are down. --json prints one object for each node.
--timeout applies to each node. The exit code is 6 if any node failed, and 3 if there is none.
For a rolling restart, use --parallel 1 --fail-fast.`

const queryHeading = "Ask every node"

// queryOptions are --all and the flags that go with it. It shares --parallel with --lines.
type queryOptions struct {
	enabled  bool
	failFast bool
}

func (o *queryOptions) Flags(f *command.Flags) {
	f.Bool(&o.enabled, "all", "send to every member of the group, or to every node, and print all replies").Heading(queryHeading).CommandLineOnly()
	f.Bool(&o.failFast, "fail-fast", "with --all: send no further requests after a node has failed").Heading(queryHeading).CommandLineOnly()
}

// requestAll runs the query, and prints each node's result.
func (o *requestOptions) requestAll(ctx context.Context, c *command.Invocation) error {
	q, err := o.query(c)
	if err != nil {
		return err
	}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		connecting, cancel := context.WithTimeout(ctx, q.Timeout)
		defer cancel()
		return o.connect(connecting, c, func(_ context.Context, m admin.Cluster) error {
			audience, err := findAudience(ctx, c, m, q)
			if err != nil {
				return err
			}
			report := newQueryReport(c, q, audience.Size(), o.json)
			for reply := range q.Run(ctx, audience, report.tracking(m.Deliver)) {
				if err := report.print(reply); err != nil {
					return err
				}
			}
			return report.finish()
		})
	})
}

// query returns the query that the command line describes.
func (o *requestOptions) query(c *command.Invocation) (api.Query, error) {
	group, bodyAt, err := queryGroup(c.Args)
	if err := cmp.Or(err, o.checkQueryFlags()); err != nil {
		return api.Query{}, err
	}
	to, err := o.options(group)
	if err != nil {
		return api.Query{}, err
	}
	d, err := o.emptyMessage(api.KindRequest, to)
	if err != nil {
		return api.Query{}, err
	}
	q := api.Query{SendOptions: to, Headers: d.Headers, Timeout: o.timeout, Parallel: o.lines.parallel, FailFast: o.all.failFast}
	if err := q.Check(); err != nil {
		return q, err
	}
	switch {
	case len(c.Args) > bodyAt || o.file != "":
		q.Body, err = messageBody(c, bodyAt, o.file)
	case c.HasInput():
		q.Body, err = readOptionalBody(c)
	}
	return q, err
}

// readOptionalBody reads standard input, which may be empty. It explains a long wait, because a user who wants no body
// may not know that standard input is an open pipe, as it is under ssh.
func readOptionalBody(c *command.Invocation) ([]byte, error) {
	const patience = 3 * time.Second
	note := time.AfterFunc(patience, func() {
		c.Say("reading the body from standard input; to send none, redirect it from %s", os.DevNull)
	})
	defer note.Stop()
	return readBody("standard input", c.Stdin)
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

// allNodes is the optional argument that addresses the whole cluster.
const allNodes = "*"

// queryGroup returns the group in the arguments, or "" for all nodes, and the position of the body.
func queryGroup(args []string) (group string, bodyAt int, err error) {
	switch {
	case len(args) == 0:
		return "", 0, nil
	case args[0] == allNodes:
		return "", 1, nil
	case args[0] == "": // an unset variable must not select all nodes
		return "", 0, usage("the first argument is empty; name a group such as @role=web, or use '*' to ask all nodes")
	case hasOnlyBody(args):
		return "", 0, nil
	}
	if err := codec.ValidGroup(args[0]); err != nil {
		return "", 0, usage("--all needs a group such as @role=web, or '*' in quotes to ask all nodes: %v", err)
	}
	return args[0], 1, nil
}

func hasOnlyBody(args []string) bool {
	return len(args) == 1 && args[0] != allNodes && !strings.HasPrefix(args[0], "@")
}

// findAudience returns the nodes that q is for, within its timeout.
func findAudience(ctx context.Context, c *command.Invocation, m admin.Cluster, q api.Query) (api.Audience, error) {
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	audience, err := m.Audience(ctx, q.SendOptions)
	if err != nil {
		return audience, explainMiss(ctx, m, api.Miss{Kind: api.KindRequest, Node: q.Node, Topic: q.Topic}, err)
	}
	if hasOnlyBody(c.Args) {
		err = rejectReceiverAsBody(ctx, m, audience, c.Args[0])
	}
	return audience, err
}

// rejectReceiverAsBody refuses a query to all nodes whose only argument looks like an attempt to address fewer nodes.
func rejectReceiverAsBody(ctx context.Context, m admin.Cluster, all api.Audience, body string) error {
	const asBody = "To send it to all nodes as the body, put '*' before it"
	if resemblesNodes(body, slices.AppendSeq(slices.Clone(all.Nodes), maps.Keys(all.Unreached))) {
		return usage("%s looks like a node's name; omit --all to ask one node, or name a group such as @role=web. %s", quote(body), asBody)
	}
	group := "@" + body
	if codec.ValidGroup(group) != nil {
		return nil
	}
	if !strings.Contains(body, "=") { // a tag is rejected even if no node has it
		if _, err := m.Audience(ctx, api.SendOptions{Node: group}); err != nil {
			return nil
		}
	}
	return usage("%s looks like a group; write it as %s. %s", quote(body), display.Argument(group, "@GROUP"), asBody)
}

// resemblesNodes reports whether text is a comma-separated list that has a name, a misspelling or a glob of one of nodes.
func resemblesNodes(text string, nodes []string) bool {
	for item := range strings.SplitSeq(text, ",") {
		if codec.ValidName(strings.NewReplacer("*", "x", "?", "x").Replace(item)) != nil {
			return false
		}
		matches := func(node string) bool {
			ok, _ := path.Match(item, node)
			return ok
		}
		if suggest.Word(item, nodes) != "" || slices.ContainsFunc(nodes, matches) {
			return true
		}
	}
	return false
}
