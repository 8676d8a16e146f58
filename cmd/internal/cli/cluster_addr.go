package cli

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/text/suggest"
	"github.com/parley-mesh/parley/unicast"
)

func addrCommand() *command.Command {
	return &command.Command{
		Name: "addr", Category: "Cluster", Args: "NODE [NAME]", MinArgs: 1, MaxArgs: 2,
		Summary: "print the URLs at which nanomsg and NNG programs reach a node",
		Description: `Prints a node's Scalability Protocols (SP) endpoints, so that programs such as nngcat,
nanocat, pynng or mangos can connect to it. Each line shows a name and a URL. With NAME,
only that URL is printed.

The node's plain endpoints are named after their roles: rep answers requests, and pull
receives messages. Listeners get these messages with an empty sender and topic. In a cluster
with identities or a gossip key, they are disabled unless the agent runs with --plain on.

Other services are named NAME/ROLE, such as prices/pub. You can omit the role if the node
offers NAME in only one.`,
		Examples: `
$ parley addr node2
$ nngcat --req --dial $(parley addr node2 rep) --data hello --ascii
$ nngcat --push --dial $(parley addr node2 pull) --data hello
$ nanocat --req --connect $(parley addr node2 rep) --data hello --ascii
$ parley sp pub --listen prices --data "gold 2412.5" --interval 200ms &
$ nngcat --sub --dial $(parley addr node1 prices) --ascii --count 1
$ parley addr node2 --json`,
		Options: command.New[addrOptions],
	}
}

type addrOptions struct {
	clusterOptions
	all, json bool
}

func (o *addrOptions) Flags(f *command.Flags) {
	f.Bool(&o.all, "all", "also show Parley-only endpoints and services that do not use SP")
	f.JSON(&o.json)
	o.clusterOptions.Flags(f)
	f.CompleteArgs(o.complete)
}

func (o *addrOptions) complete(ctx context.Context, c *command.Invocation) []string {
	if len(c.Args) != 1 {
		return o.completeNodes(ctx, c)
	}
	return o.fromMembers(ctx, c, func(m api.Member) (names []string) {
		for _, e := range endpoints(m) {
			if m.Name == c.Arg(0) && e.Role != "" {
				names = append(names, e.Name)
			}
		}
		return names
	})
}

func (o *addrOptions) Run(ctx context.Context, c *command.Invocation) error {
	node, name := c.Arg(0), c.Arg(1)
	return o.withCluster(ctx, c, func(ctx context.Context, m admin.Cluster) error {
		node, err := oneNode(ctx, c, m, node)
		if err != nil {
			return err
		}
		member, err := findMember(ctx, m, node)
		if f, ok := errors.AsType[*api.Fault](err); ok && f.Code == api.CodeUnknownNode {
			member, err = findMemberAfterJoin(ctx, m, node)
		}
		// The retries are bounded, because the node's services may keep changing.
		for round := 0; round < 2 && member.Stale && member.Status == "alive"; round++ {
			member, err = findMember(ctx, m, node)
		}
		if err != nil {
			return err
		}
		if member.Status != "alive" {
			code := api.CodeNodeFailed
			if member.Status == "left" {
				code = api.CodeNodeLeft
			}
			return api.NewFault(code, "", sprintf(`%s has no address because it has %s; run "parley members" to see when`, node, member.Status), nil)
		}
		if name == "" {
			return o.printEndpoints(c, member)
		}
		e, err := findEndpoint(member, name)
		if err != nil {
			return err
		}
		if o.json {
			return c.PrintJSON(e)
		}
		return c.Print(display.Line(e.URL) + "\n")
	})
}

func (o *addrOptions) printEndpoints(c *command.Invocation, member api.Member) error {
	var rows [][]cell
	for _, e := range endpoints(member) {
		if e.Role == "" && !o.all {
			continue
		}
		if o.json {
			if err := c.PrintJSON(e); err != nil {
				return err
			}
		}
		rows = append(rows, []cell{{e.Name, plain}, {e.URL, plain}})
	}
	if member.Stale {
		c.Notice("%s has not sent its services yet, so this list may be outdated", member.Name)
	}
	switch {
	case len(rows) == 0 && member.Stale:
	case len(rows) == 0:
		c.Notice("%s offers nothing to plain SP programs (--plain is off, the default with an identity or a key); use --all to see its other endpoints", member.Name)
	case !o.json:
		printTable(c, rows)
	}
	return nil
}

// endpoint is the JSON record of "parley addr".
type endpoint struct {
	Node    string `json:"node"`
	Name    string `json:"name"`           // the NAME argument of "parley addr"
	Role    string `json:"role,omitempty"` // SP role; empty if plain SP programs cannot use it
	Service string `json:"service"`        // the name in the service directory
	URL     string `json:"url"`
}

func endpoints(m api.Member) []endpoint {
	var own, named, rest []endpoint
	for _, service := range slices.Sorted(maps.Keys(m.Services)) {
		e := endpoint{Node: m.Name, Name: service, Service: service, URL: m.Services[service]}
		offered, role, _ := strings.Cut(service, "/")
		switch {
		case strings.HasPrefix(service, cluster.GroupService) && !slices.Contains(spRoles, role): // a group has no endpoint
		case !slices.Contains(spRoles, role):
			rest = append(rest, e)
		case offered == role:
			e.Name, e.Role = role, role
			own = append(own, e)
		default:
			e.Role = role
			named = append(named, e)
		}
	}
	return slices.Concat(own, named, rest)
}

// spRoles are the roles that occur in service names, see sp.ServiceName.
var spRoles = []string{"bus", "pair", "pair1", "pub", "pull", "push", "rep", "req", "respondent", "star", "sub", "surveyor"}

func findEndpoint(m api.Member, name string) (endpoint, error) {
	e, err := findListedEndpoint(m, name)
	mailbox := []string{unicast.ServiceRep, unicast.ServicePull, unicast.ServicePlainRep, unicast.ServicePlainPull}
	if m.Stale && !slices.Contains(mailbox, e.Service) { // messaging endpoints never change, so a stale record is still right
		return endpoint{}, api.NewFault(api.CodeNoReply, "", sprintf(
			`%s has not sent its services yet; try again, or check its gossip port with "parley doctor"`, m.Name), nil)
	}
	return e, err
}

func findListedEndpoint(m api.Member, name string) (endpoint, error) {
	var found []endpoint
	var names []string
	for _, e := range endpoints(m) {
		if e.Name == name || e.Service == name {
			return e, nil
		}
		if e.Role != "" && strings.TrimSuffix(e.Service, "/"+e.Role) == name {
			found = append(found, e)
		}
		names = append(names, e.Name)
	}
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return endpoint{}, api.NewFault(api.CodeNoService, "", sprintf("%s does not offer %s%s", m.Name, quote(name),
			suggest.Hint(name, names, sprintf("\"parley addr %s\" lists its services", m.Name))), nil)
	}
	var which []string
	for _, e := range found {
		which = append(which, e.Name)
	}
	return endpoint{}, usage("%s offers %s in several roles; specify one of: %s", m.Name, name, strings.Join(which, ", "))
}

func findMember(ctx context.Context, m admin.Cluster, name string) (api.Member, error) {
	all, err := m.Members(ctx)
	if err != nil {
		return api.Member{}, err
	}
	var names []string
	for _, member := range all {
		if member.Name == name {
			return member, nil
		}
		names = append(names, member.Name)
	}
	return api.Member{}, api.NewFault(api.CodeUnknownNode, "", sprintf("no node named %s is known%s",
		quote(name), suggest.Hint(name, names, "\"parley members\" lists the nodes")), errors.New("unknown node"))
}

// findMemberAfterJoin is like findMember, for an agent that may still be joining. It pings node first, because Ping
// waits for the join and Members does not.
func findMemberAfterJoin(ctx context.Context, m admin.Cluster, node string) (api.Member, error) {
	_, pingErr := m.Ping(ctx, api.SendOptions{Node: node})
	member, err := findMember(ctx, m, node)
	f, isFault := errors.AsType[*api.Fault](pingErr)
	isDenied := isFault && (f.Code == api.CodeUnknownNode || f.Code == api.CodeUsage)
	if err != nil && pingErr != nil && !isDenied { // the member list may still be incomplete
		return api.Member{}, pingErr
	}
	return member, err
}
