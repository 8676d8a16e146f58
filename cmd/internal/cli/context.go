package cli

import (
	"cmp"
	"context"
	"os"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/command"
)

func contextCommand() *command.Command {
	const sample = "$ parley context add prod --join 10.0.0.5:7946 --identity alice"
	return &command.Command{
		Name: "context", Category: "Program",
		Summary: "save the way to a cluster under a name",
		Description: `A context holds the flags that lead to one cluster: its seeds and your identity, or a
local agent. Select it with --context NAME or PARLEY_CONTEXT. "parley agent" ignores contexts.

A context ranks like the place that selects it: --context wins over variables, and
PARLEY_CONTEXT over the configuration file. --agent, --socket or --join on the
command line switches PARLEY_CONTEXT off for that call.

Each context is a TOML file in parley/contexts of your configuration directory
(~/.config on Linux). It holds paths, never keys.`,
		Examples: sample + `
$ parley members --context prod
$ PARLEY_CONTEXT=prod parley send node2 "hello"`,
		Options: command.New[contextListOptions],
		Subcommands: []*command.Command{
			{
				Name: "add", Summary: "save a context", Args: "NAME", MinArgs: 1, MaxArgs: 1,
				Description: `Only the flags on the command line are saved. Paths are saved as absolute paths.
--proxy and --leaf-direct are not saved.

With an invitation of "parley ca invite", the command makes your identity, and saves its
place and the seeds. The invitation is the value of --join, or else of PARLEY_JOIN.`,
				Examples: sample + "\n$ parley context add here --agent node1",
				Options:  command.New[contextAddOptions],
			},
			{
				Name: "ls", Aliases: []string{"list"}, Summary: "list the contexts; a star marks that of PARLEY_CONTEXT",
				Examples: "$ parley context ls",
				Options:  command.New[contextListOptions],
			},
			{
				Name: "show", Summary: "print a context, by default that of PARLEY_CONTEXT", Args: "[NAME]", MaxArgs: 1,
				Examples: sample + "\n$ parley context show prod",
				Options:  command.New[contextShowOptions],
			},
			{
				Name: "rm", Aliases: []string{"remove", "delete"}, Summary: "remove a context; its identity and key files stay", Args: "NAME", MinArgs: 1, MaxArgs: 1,
				Examples: sample + "\n$ parley context rm prod",
				Options:  command.New[contextRemoveOptions],
			},
		},
	}
}

type contextAddOptions struct {
	saved command.Context
	force bool
	dial  command.DialOptions // for this call only
}

func (o *contextAddOptions) Flags(f *command.Flags) {
	o.saved.Flags(f)
	o.dial.DialFlags(f, command.JoinHeading)
	f.Bool(&o.force, "force", "replace an existing context of that name").CommandLineOnly()
}

func (o *contextAddOptions) Run(ctx context.Context, c *command.Invocation) error {
	name := c.Arg(0)
	path, err := c.ContextPath(name)
	if err != nil {
		return err
	}
	if _, err := os.Lstat(path); err == nil && !o.force {
		return usage("the context %s exists; --force replaces it", name)
	}
	invitation, err := o.takeInvitation(c)
	if err != nil {
		return err
	}
	credentials := command.GossipOptions{Profile: o.saved.Profile, Identity: o.saved.Identity, Cluster: o.saved.Cluster, KeyFile: o.saved.KeyFile}
	credentials.DialOptions = o.dial
	if credentials.KeyFile != "" {
		credentials.KeyFileFrom = command.FromFlag
	}
	if err := o.saved.Resolve("."); err != nil {
		return usage("the context %s was not saved: %v", name, err)
	}
	err = command.Timed(ctx, agent.JoinTime, func(ctx context.Context) error { return o.open(ctx, c, credentials, invitation) })
	if err != nil {
		return err
	}
	if err := o.saved.Save(path); err != nil {
		return usage("the context %s was not saved: %v", name, err)
	}
	if c.Settings()["proxy"].From == command.FromFlag || c.Settings()["leaf-direct"].From == command.FromFlag {
		c.Say("a context holds neither --proxy nor --leaf-direct; set PARLEY_PROXY or PARLEY_LEAF_DIRECT while this host needs it")
	}
	c.Say("saved %s; try it:\n  parley members --context %s", path, name)
	return nil
}

// currentContext returns the value of PARLEY_CONTEXT.
func currentContext(c *command.Invocation) string { return command.Unquote(c.Getenv("PARLEY_CONTEXT")) }

// completeContext is a Completer for a first argument that names a context.
func completeContext(ctx context.Context, c *command.Invocation) []string {
	if len(c.Args) > 0 {
		return nil
	}
	return command.CompleteContexts(ctx, c)
}

type contextListOptions struct{ json bool }

func (o *contextListOptions) Flags(f *command.Flags) {
	f.Config()
	f.JSON(&o.json)
}

func (o *contextListOptions) Run(_ context.Context, c *command.Invocation) error {
	all, err := c.ContextNames()
	if err != nil {
		return err
	}
	if len(all) == 0 {
		c.Say(`there are no contexts; "parley context add NAME --join HOST:PORT" saves one`)
		return nil
	}
	rows := [][]cell{{{"NAME", faint}, {"THROUGH", faint}, {"CREDENTIALS", faint}}}
	var broken []string
	for _, name := range all {
		saved, err := c.LoadContext(name)
		if err != nil {
			broken = append(broken, err.Error())
			continue
		}
		if o.json {
			if err := c.PrintJSON(saved); err != nil {
				return err
			}
		}
		if name == currentContext(c) {
			name += " *"
		}
		through := cmp.Or(strings.Join(saved.Join, ","), saved.Socket, "agent "+saved.Agent)
		credentials := cmp.Or(saved.Identity, saved.KeyFile, "-")
		if saved.Insecure {
			credentials += " (insecure)"
		}
		rows = append(rows, []cell{{name, bold}, {through, plain}, {credentials, plain}})
	}
	if !o.json {
		printTable(c, rows)
	}
	if len(broken) > 0 {
		return usage("%s", strings.Join(broken, "; "))
	}
	return nil
}

type contextShowOptions struct{ json bool }

func (o *contextShowOptions) Flags(f *command.Flags) {
	f.Config()
	f.JSON(&o.json)
	f.CompleteArgs(completeContext)
}

func (o *contextShowOptions) Run(_ context.Context, c *command.Invocation) error {
	name := cmp.Or(c.Arg(0), currentContext(c))
	if name == "" {
		return usage(`context show needs a NAME, or PARLEY_CONTEXT; "parley context ls" lists them`)
	}
	saved, err := c.LoadContext(name)
	if err != nil {
		return err
	}
	if o.json {
		return c.PrintJSON(saved)
	}
	rows := [][]cell{{{"file", faint}, {saved.File, plain}}}
	for _, key := range saved.Keys() {
		for _, value := range key.Values {
			rows = append(rows, []cell{{key.Name, faint}, {value, plain}})
		}
	}
	printTable(c, rows)
	return nil
}

type contextRemoveOptions struct{}

func (*contextRemoveOptions) Flags(f *command.Flags) { f.CompleteArgs(completeContext) }

func (*contextRemoveOptions) Run(_ context.Context, c *command.Invocation) error {
	path, err := c.RemoveContext(c.Arg(0))
	if err != nil {
		return err
	}
	c.Say("removed %s", path)
	return nil
}
