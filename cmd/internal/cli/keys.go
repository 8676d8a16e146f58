package cli

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

func keysCommand() *command.Command {
	sub := func(action, summary, arg, example string) *command.Command {
		c := &command.Command{Name: action, Summary: summary, Args: arg, Examples: "$ " + example, Options: keysCall(action)}
		c.Dangerous = action == api.KeysRemove || action == api.KeysRotate
		if arg != "" {
			c.MinArgs, c.MaxArgs = 1, 1
		}
		return c
	}
	return &command.Command{
		Name: "keys", Category: "Security",
		Summary: "list or rotate the gossip keys of all nodes",
		Description: `Gossip is encrypted with a key that all nodes share. "keys rotate" replaces it without
downtime: all nodes add a new key, switch to it, and remove the old one. A step that would
lock out a live node is rejected, as is a rotation while revocation lists differ. A node
that is down fetches the new key when it returns.

A key ID is 8 hexadecimal digits and reveals nothing about the key. Each node's policy treats
a key change as a request on the topic $keys.`,
		Examples: `
$ parley keys rotate
$ parley keys list
$ parley keys add
$ parley keys use 5c1fa09e
$ parley keys remove 77b01d42`,
		Options: keysCall(api.KeysList),
		Folded:  []command.Fold{{Name: "generate", Command: "keygen"}},
		Subcommands: []*command.Command{
			sub(api.KeysList, "list each node's keys, the active one first", "", "parley keys list"),
			sub(api.KeysRotate, "replace the key on all nodes with a new one", "", "parley keys rotate"),
			sub(api.KeysAdd, "install a new key on all nodes without using it", "", "parley keys add"),
			sub(api.KeysUse, "make an installed key the active one on all nodes", "KEY", "parley keys use 5c1fa09e"),
			sub(api.KeysRemove, "remove an unused key from all nodes", "KEY", "parley keys remove 77b01d42"),
		},
	}
}

type keysOptions struct {
	localOptions
	json bool

	action string
}

func keysCall(action string) func() command.Options {
	return func() command.Options { return &keysOptions{action: action} }
}

func (o *keysOptions) Flags(f *command.Flags) {
	o.localOptions.Flags(f)
	f.JSON(&o.json)
	if o.action == api.KeysUse || o.action == api.KeysRemove {
		f.CompleteArgs(o.completeKeys)
	}
}

func (o *keysOptions) completeKeys(ctx context.Context, c *command.Invocation) []string {
	if len(c.Args) > 0 {
		return nil
	}
	return o.fromAgent(ctx, c, func(a *admin.Client) []string {
		info, err := a.Info(ctx)
		if err != nil || info.Identity == nil {
			return nil
		}
		return info.Identity.Keys
	})
}

func (o *keysOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		r, err := a.Keys(ctx, api.KeyChange{Do: o.action, ID: c.Arg(0)})
		if err != nil {
			return err
		}
		return o.report(c, r)
	})
}

func (o *keysOptions) report(c *command.Invocation, r api.KeyReport) error {
	rows := [][]cell{{{"NODE", faint}, {"STATUS", faint}, {"KEYS", faint}}}
	var failed, away []string
	for _, n := range r.Nodes {
		if o.json {
			if err := c.PrintJSON(n); err != nil {
				return err
			}
		}
		keys := strings.Join(n.Keys, " ")
		switch {
		case n.Error != "":
			keys = n.Error
			failed = append(failed, n.Node)
		case n.Status != "alive":
			keys = "-"
			away = append(away, n.Node)
		}
		rows = append(rows, []cell{{n.Node, bold}, {n.Status, statusColour(n.Status)}, {keys, plain}})
	}
	if !o.json {
		printTable(c, rows)
	}
	if r.ID != "" {
		c.Notice("the new key is %s", r.ID)
	}
	if len(away) > 0 && o.action != api.KeysList {
		c.Notice("not alive: %s; unless revoked, these nodes fetch the current keys when they return", strings.Join(away, ", "))
	}
	for _, w := range r.Warnings {
		c.Notice("%s", w)
	}
	if len(failed) > 0 {
		return api.NewFault(api.CodePartial, "", sprintf(`keys %s: not completed on %s; repeat the command when "parley ping" reaches them`,
			o.action, strings.Join(failed, ", ")), nil)
	}
	return nil
}
