package cli

import (
	"context"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/messaging/queries"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

// This file determines which nodes "parley request --all" addresses. Besides --to, it supports a positional form,
// in which the first argument is a group, '*' or the body.

// cancelTime is how long the user has to cancel a query whose only argument may have been meant as its target.
const cancelTime = 3 * time.Second

type queryTarget struct {
	nodes      string // as for api.Query; empty for all nodes
	bodyAt     int    // the position of the BODY argument
	isImplicit bool   // the command line has no target
}

func (o *queryOptions) target(c *command.Invocation) (queryTarget, error) {
	if !o.toFrom.Given() {
		return positionalTarget(c)
	}
	nodes := strings.Join(o.to, ",")
	if len(o.to) > 1 && codec.IsGroup(nodes) { // the value of a tag may contain commas
		return queryTarget{}, usage("--to takes either one group or node names")
	}
	for _, target := range append([]string{nodes}, o.to...) { // joining hides an empty value
		if err := api.CheckQueryTarget(target, api.InFlag); err != nil {
			return queryTarget{}, usage("%v", err)
		}
	}
	switch {
	case len(c.Args) > 1:
		return queryTarget{}, usage("unexpected argument %s; separate the nodes of --to with commas, and quote the body", quote(c.Args[1]))
	case codec.ValidGroup(c.Arg(0)) == nil:
		return queryTarget{}, usage("%s looks like a second target, but a query has only one; to send it as the body, pass it on standard input", quote(c.Args[0]))
	case nodes == queries.AllNodes:
		nodes = ""
	}
	return queryTarget{nodes: nodes}, nil
}

func positionalTarget(c *command.Invocation) (queryTarget, error) {
	first := c.Arg(0)
	switch {
	case len(c.Args) == 0:
		return queryTarget{isImplicit: true}, nil
	case first == queries.AllNodes:
		return queryTarget{bodyAt: 1}, nil
	case first == "": // an unset variable must not select all nodes
		return queryTarget{}, usage("the first argument is empty; choose the nodes with --to, such as --to @role=web or --to '*'")
	case len(c.Args) == 1 && !codec.IsGroup(first):
		return queryTarget{isImplicit: true}, nil
	}
	if err := codec.ValidGroup(first); err != nil {
		return queryTarget{}, usage("--all needs a group such as --to @role=web, names such as --to web1,web2, or --to '*' for all nodes: %v", err)
	}
	if codec.ValidGroup(c.Arg(1)) == nil {
		c.Notice("sending %s as the body to all of %s; a query has only one target", quote(c.Args[1]), display.Word(first))
	}
	return queryTarget{nodes: first, bodyAt: 1}, nil
}

func (t queryTarget) confirm(ctx context.Context, c *command.Invocation, m admin.Cluster, q api.Query, a api.Audience) error {
	if t.isImplicit {
		return announceAllNodes(ctx, c, m, q, a)
	}
	if t.nodes == "" || q.Group() != "" || codec.ValidName(c.Arg(0)) != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	if found, _ := m.Audience(ctx, api.SendOptions{Node: c.Args[0]}); len(found.Nodes) > 0 {
		return usage("%s is a node; separate the nodes of --to with commas. To send it as the body, pass it on standard input", quote(c.Args[0]))
	}
	return nil
}

func announceAllNodes(ctx context.Context, c *command.Invocation, m admin.Cluster, q api.Query, all api.Audience) error {
	isBodyArgument := len(c.Args) == 1 && c.Args[0] != "-"
	if isBodyArgument {
		lookup, cancel := context.WithTimeout(ctx, q.Timeout)
		defer cancel()
		if err := rejectReceiverAsBody(lookup, m, all, c.Args[0]); err != nil {
			return err
		}
	}
	c.Notice("no --to was given, so this request goes to all nodes (%d), with %s", nodeCount(all), describeBody(q.Body))
	if !isBodyArgument || !terminal.IsTerminal(c.Stderr) {
		return nil
	}
	c.Notice("press Ctrl-C within %s to cancel; --to '*' skips this wait", short(cancelTime))
	if !await.Sleep(ctx, cancelTime) {
		return api.NewFault(api.CodeCanceled, api.NotDelivered, "the request was canceled, and no node has received it", ctx.Err())
	}
	return nil
}

func describeBody(body []byte) string {
	const shown = 60
	switch {
	case len(body) == 0:
		return "an empty body"
	case len(body) > shown:
		return sprintf("a body of %d bytes that starts with %q", len(body), body[:shown])
	}
	return sprintf("the body %q", body)
}

// rejectReceiverAsBody refuses a query to all nodes if the body looks like a node or group, which the user probably
// meant as the target.
func rejectReceiverAsBody(ctx context.Context, m admin.Cluster, all api.Audience, body string) error {
	const asBody = "To send it to all nodes as the body, add --to '*'"
	if resemblesNodes(body, slices.AppendSeq(slices.Clone(all.Nodes), maps.Keys(all.Unreached))) {
		return usage("%s looks like a node's name; choose nodes with --to, as in --to web1,web2. %s", quote(body), asBody)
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
	return usage("%s looks like a group; write it as --to %s. %s", quote(body), display.Argument(group, "@GROUP"), asBody)
}

// resemblesNodes reports whether any item of the comma-separated text is a node's name, a misspelling of one, or a glob
// that matches one.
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
