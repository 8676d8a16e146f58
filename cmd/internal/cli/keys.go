package cli

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/urfave/cli/v2"
)

func (p *program) keysCommand() *cli.Command {
	flags := func() []cli.Flag { return append(agentAddressFlags(), timeoutFlag(), jsonFlag()) }
	sub := func(do, usage, arg, about, example string) *cli.Command {
		n := 0
		if arg != "" {
			n = 1
		}
		return &cli.Command{
			Name: do, Usage: usage, ArgsUsage: arg, Description: about, CustomHelpTemplate: "\n$ " + example, Flags: flags(),
			Action: p.verb("keys", n, n, func(c *call) error { return c.keys(api.KeyChange{Do: do, ID: c.Args().First()}) }),
		}
	}
	return &cli.Command{
		Name: "keys", Category: "Security",
		Usage: "list or replace the gossip keys of all nodes",
		Description: `Gossip is encrypted with a key that all nodes share. "keys rotate" replaces it while they
run: all nodes add a new key, then use it, then remove the old one. A step that would lock
out a live node is rejected. A node that is down fetches the new key when it comes back.
No rotation begins while the nodes' revocation lists differ; the error names the nodes.

A key's ID has 8 hexadecimal digits and reveals nothing about the key. Each node's policy
decides which nodes may change its keys, as for a request on the topic $keys.`,
		CustomHelpTemplate: `
$ parley keys rotate
$ parley keys list
$ parley keys add
$ parley keys use 5c1fa09e
$ parley keys remove 77b01d42`,
		Flags:  flags(),
		Action: p.verb("keys", 0, 0, func(c *call) error { return c.keys(api.KeyChange{Do: api.KeysList}) }),
		Subcommands: []*cli.Command{
			sub(api.KeysList, "list each node's keys, the active one first", "", "", "parley keys list"),
			sub(api.KeysRotate, "replace the key of all nodes by a new one", "", "", "parley keys rotate"),
			sub(api.KeysAdd, "install a new key on all nodes without using it", "", "", "parley keys add"),
			sub(api.KeysUse, "make an installed key the active one on all nodes", "KEY", "", "parley keys use 5c1fa09e"),
			sub(api.KeysRemove, "remove an unused key from all nodes", "KEY", "", "parley keys remove 77b01d42"),
		},
	}
}

func (c *call) keys(change api.KeyChange) error {
	return c.timed(func(ctx context.Context) error {
		a, err := c.agent()
		if err != nil {
			return err
		}
		defer a.Close()
		r, err := a.Keys(ctx, change)
		if err != nil {
			return err
		}
		return c.keyReport(change, r)
	})
}

func (c *call) keyReport(change api.KeyChange, r api.KeyReport) error {
	rows := [][]cell{{{"NODE", faint}, {"STATUS", faint}, {"KEYS", faint}}}
	var failed, away []string
	for _, n := range r.Nodes {
		if c.Bool("json") {
			if err := c.line(n); err != nil {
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
	if !c.Bool("json") {
		c.table(rows)
	}
	if r.ID != "" {
		c.say("the new key is %s", r.ID)
	}
	if len(away) > 0 && change.Do != api.KeysList {
		c.say("not alive: %s; a node fetches the current keys when it comes back", strings.Join(away, ", "))
	}
	for _, w := range r.Warnings {
		c.say("%s", w)
	}
	if len(failed) > 0 {
		return api.NewFault(api.CodePartial, "", sprintf("keys %s: not done by %s; repeat it when \"parley ping\" reaches them",
			change.Do, strings.Join(failed, ", ")), nil)
	}
	return nil
}
