package cli

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/text/display"
)

type editorOptions struct {
	clusterOptions
	ca   string
	json bool
}

// editorTime is the default timeout. It is long enough for a publication to finish even if some members do not
// respond.
const editorTime = 30 * time.Second

func (o *editorOptions) Flags(f *command.Flags) {
	authorityFlag(f, &o.ca)
	f.JSON(&o.json)
	f.Timeout(&o.timeout).Default(editorTime)
	o.AgentOptions.Flags(f)
	o.JoinOptions.Flags(f)
}

// targetSource returns where --agent, --socket or --join was set. If none was set, the user has not selected a cluster,
// even if an agent runs on this machine.
func (o *editorOptions) targetSource() command.Source {
	return max(o.AgentFrom, o.SocketFrom, o.JoinFrom)
}

// If the cluster is unreachable, withEditor calls do with an offline editor.
func (o *editorOptions) withEditor(ctx context.Context, c *command.Invocation, do func(context.Context, *authority.Editor) error) error {
	o.ca = findAuthority(c, o.ca)
	return command.Timed(ctx, o.timeout, func(ctx context.Context) error {
		editor, err := openEditor(ctx, c, o.ca, o.Cluster)
		if err != nil {
			return err
		}
		defer editor.Close()
		links, disconnect, err := o.links(ctx, c)
		if err != nil {
			if code := faultOf(err).Code; code == api.CodeUsage || o.rejectsCA(err) || errors.Is(ctx.Err(), context.Canceled) {
				return err
			}
			editor.GoOffline(err)
			return do(ctx, editor)
		}
		defer disconnect()
		if err := editor.Connect(ctx, links...); err != nil {
			return err
		}
		if errors.Is(ctx.Err(), context.Canceled) {
			return ctx.Err()
		}
		return do(ctx, editor)
	})
}

func openEditor(ctx context.Context, c *command.Invocation, dir, cluster string) (*authority.Editor, error) {
	signer, err := openAuthority(dir, cluster)
	if err != nil {
		return nil, err
	}
	return authority.Open(ctx, dir, signer, c.Notice)
}

// newEditor creates a CA in dir, unless an earlier attempt already did, and opens it.
func newEditor(ctx context.Context, c *command.Invocation, dir, cluster string, cfg pki.AuthorityConfig) (*authority.Editor, error) {
	if _, err := makeAuthority(dir, cluster, cfg); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	return openEditor(ctx, c, dir, cluster)
}

func (o *editorOptions) links(ctx context.Context, c *command.Invocation) (links []authority.Link, disconnect func(), err error) {
	if o.authenticatesAsCA() {
		node, disconnect, err := o.dialAsCA(ctx, c)
		return []authority.Link{node}, disconnect, err
	}
	if len(o.Join) > 0 {
		node, err := o.dial(ctx, c)
		return []authority.Link{node}, func() { leaveQuietly(ctx, node) }, err
	}
	var agents []*admin.Client
	if !o.targetSource().Given() {
		found, _ := socket.Agents() // if there are none, o.agent below reports why
		for _, a := range found {
			agents = append(agents, admin.New(a.Path))
		}
	}
	if len(agents) == 0 {
		a, err := o.agent(ctx, c)
		if err != nil {
			return nil, nil, err
		}
		agents = append(agents, a)
	}
	for _, a := range agents {
		links = append(links, a)
	}
	return links, func() {
		for _, a := range agents {
			a.Close()
		}
	}, nil
}

// confirm prints how many nodes have applied a change, and returns an error unless all members have.
func (o *editorOptions) confirm(c *command.Invocation, r authority.Outcome, what, also string) error {
	if r.Unpublished != nil {
		return r.Unpublished
	}
	lacking := r.Unconfirmed()
	if o.json {
		if err := printEach(c, r.Nodes); err != nil {
			return err
		}
	} else if len(lacking) > 0 {
		printTable(c, unconfirmedRows(r.Nodes))
	}
	c.Notice("%s at %d of %s%s", what, len(r.Nodes)-len(lacking), counted(len(r.Nodes), "node"), also)
	if len(r.Away) > 0 {
		c.Notice("offline, and will catch up before sending: %s", display.Some(r.Away))
	}
	if len(r.Departed) > 0 {
		c.Notice("not counted, because they joined with a pattern and have failed (any that are still running get the change when they reconnect): %s", display.Some(r.Departed))
	}
	if err := cmp.Or(r.Unenforced, r.Incomplete); err != nil {
		return err
	}
	if len(lacking) > 0 {
		return api.NewFault(api.CodePartial, "", sprintf(`not confirmed by %s; other nodes will forward the change, and "parley doctor" shows when all agree`, display.Some(lacking)), nil)
	}
	return nil
}

const maxUnconfirmedRows = 20

// unconfirmedRows returns a table of the nodes that have not confirmed. Above maxUnconfirmedRows, nodes with the same
// reason share a row, and the most frequent reasons come first.
func unconfirmedRows(nodes []api.NodeList) [][]cell {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n api.NodeList) bool { return n.Error == "" })
	var groups [][]api.NodeList
	index := make(map[[2]string]int)
	for _, n := range nodes {
		reason := [2]string{n.Status, n.Error}
		if i, seen := index[reason]; seen && len(nodes) > maxUnconfirmedRows {
			groups[i] = append(groups[i], n)
			continue
		}
		index[reason] = len(groups)
		groups = append(groups, []api.NodeList{n})
	}
	slices.SortStableFunc(groups, func(a, b []api.NodeList) int { return cmp.Compare(len(b), len(a)) })
	rows := [][]cell{{{"NODE", faint}, {"STATUS", faint}, {"HAS NOT CONFIRMED BECAUSE", faint}}}
	unlisted := len(nodes)
	for _, group := range groups[:min(len(groups), maxUnconfirmedRows)] {
		n := group[0]
		if len(group) > 1 {
			n.Node += sprintf(" and %d more", len(group)-1)
		}
		rows = append(rows, []cell{{n.Node, bold}, {n.Status, statusColour(n.Status)}, {n.Error, plain}})
		unlisted -= len(group)
	}
	if unlisted > 0 {
		rows = append(rows, []cell{{sprintf("%d more", unlisted), bold}, {"-", plain}, {"other reasons; --json lists every node", plain}})
	}
	return rows
}

func namesAre(names []string) string {
	if len(names) == 1 {
		return names[0] + " is"
	}
	return display.Some(names) + " are"
}
