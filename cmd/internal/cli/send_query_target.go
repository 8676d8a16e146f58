package cli

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/messaging/queries"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// This file determines which nodes "parley request --all" addresses. Instead of --to, the first argument can be a
// group or '*'.

type queryTarget struct {
	nodes  string // as for api.Query; empty for all nodes
	bodyAt int    // the position of the BODY argument
}

func (o *queryOptions) target(c *command.Invocation) (queryTarget, error) {
	to, bodyAt := o.to, 0
	if first := c.Arg(0); !o.toFrom.Given() {
		if first != queries.AllNodes && !protocol.IsGroup(first) {
			return queryTarget{}, usage("--all needs a target: a group such as --to @role=web, names such as --to web1,web2, or --to '*' for all nodes")
		}
		to, bodyAt = []string{first}, 1
	}
	nodes := strings.Join(to, ",")
	if len(to) > 1 && protocol.IsGroup(nodes) { // the value of a tag may contain commas
		return queryTarget{}, usage("--to takes either one group or node names")
	}
	for _, target := range append([]string{nodes}, to...) { // joining hides an empty value
		if err := api.CheckQueryTarget(target, api.InFlag); err != nil {
			return queryTarget{}, usage("%v", err)
		}
	}
	switch {
	case len(c.Args) > bodyAt+1:
		return queryTarget{}, usage("unexpected argument %s; separate the nodes of --to with commas, and quote the body", quote(c.Args[1]))
	case valid.Group(c.Arg(bodyAt)) == nil:
		return queryTarget{}, usage("%s looks like a second target, but a query has only one; %s", quote(c.Args[bodyAt]), sendAsBody)
	case nodes == queries.AllNodes:
		nodes = ""
	}
	return queryTarget{nodes: nodes, bodyAt: bodyAt}, nil
}

const sendAsBody = "to send it as the body, write - and pass it on standard input"

// rejectNodeAsBody catches "--to web1 web2", which would omit web2.
func rejectNodeAsBody(ctx context.Context, m admin.Cluster, q api.Query, body string) error {
	if q.Node == "" || q.Group() != "" || codec.ValidName(body) != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	if found, _ := m.Audience(ctx, api.SendOptions{Node: body}); len(found.Nodes) > 0 {
		return usage("%s is a node; separate the nodes of --to with commas, or %s", quote(body), sendAsBody)
	}
	return nil
}
