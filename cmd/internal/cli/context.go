package cli

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/ca/statedir"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/text/display"
)

func contextCommand() *command.Command {
	const sample = "$ parley context add prod --join 10.0.0.5:7946 --identity alice"
	return &command.Command{
		Name: "context", Category: "Program",
		Summary: "save a cluster's connection settings under a name",
		Description: `A context stores the flags for connecting to one cluster: its seeds and your identity, or a
local agent. Select it with --context NAME or PARLEY_CONTEXT. "parley agent" ignores contexts.

--context overrides environment variables, and PARLEY_CONTEXT overrides the configuration
file. --agent, --socket or --join on the command line disables PARLEY_CONTEXT for that call.

Each context is a TOML file under parley/contexts in your configuration directory
(~/.config on Linux). It contains paths, never keys.`,
		Examples: sample + `
$ parley members --context prod
$ PARLEY_CONTEXT=prod parley send node2 "hello"`,
		Options: command.New[contextListOptions],
		Subcommands: []*command.Command{
			{
				Name: "add", Summary: "save a context", Args: "NAME", MinArgs: 1, MaxArgs: 1,
				Description: `Saves the flags given on the command line, except --proxy and --leaf-direct. Paths are made
absolute.

If --join or PARLEY_JOIN is an invitation from "parley ca invite", the command creates your
identity, and saves its path and the seeds.`,
				Examples: sample + "\n$ parley context add here --agent node1",
				Options:  command.New[contextAddOptions],
			},
			{
				Name: "ls", Aliases: []string{"list"}, Summary: "list the contexts; * marks the one in PARLEY_CONTEXT",
				Examples: "$ parley context ls",
				Options:  command.New[contextListOptions],
			},
			{
				Name: "show", Summary: "print a context (default: the one in PARLEY_CONTEXT)", Args: "[NAME]", MaxArgs: 1,
				Examples: sample + "\n$ parley context show prod",
				Options:  command.New[contextShowOptions],
			},
			{
				Name: "rm", Dangerous: true, Aliases: []string{"remove", "delete"}, Summary: "remove a context, but keep its identity and key files", Args: "NAME", MinArgs: 1, MaxArgs: 1,
				Examples: sample + "\n$ parley context rm prod",
				Options:  command.New[contextRemoveOptions],
			},
		},
	}
}

type contextAddOptions struct {
	saved command.Context
	force bool
	dial  command.DialOptions // used for this call only, and not saved
}

func (o *contextAddOptions) Flags(f *command.Flags) {
	o.saved.Flags(f)
	o.dial.DialFlags(f, command.JoinHeading)
	f.Bool(&o.force, "force", "replace an existing context of that name").Dangerous().CommandLineOnly()
}

func (o *contextAddOptions) Run(ctx context.Context, c *command.Invocation) error {
	name := c.Arg(0)
	path, err := c.ContextPath(name)
	if err != nil {
		return err
	}
	if _, err := os.Lstat(path); err == nil && !o.force {
		return usage("the context %s already exists; use --force to replace it", name)
	}
	invitation, err := o.takeInvitation(c)
	if err != nil {
		return err
	}
	credentials := command.GossipOptions{Profile: o.saved.Profile, Identity: o.saved.Identity, Cluster: o.saved.Cluster, KeyFile: o.saved.KeyFile,
		DialOptions: o.dial}
	if credentials.KeyFile != "" {
		credentials.KeyFileFrom = command.FromFlag
	}
	if err := o.saved.Resolve("."); err != nil {
		return usage("the context %s was not saved: %v", name, err)
	}
	err = command.Timed(ctx, agent.JoinTime, func(ctx context.Context) error { return o.openCredentials(ctx, c, credentials, invitation) })
	if err != nil {
		return err
	}
	if err := o.saved.Save(path); err != nil {
		return usage("the context %s was not saved: %v", name, err)
	}
	if c.Settings()["proxy"].From == command.FromFlag || c.Settings()["leaf-direct"].From == command.FromFlag {
		c.Notice("a context does not store --proxy or --leaf-direct; set PARLEY_PROXY or PARLEY_LEAF_DIRECT when this host needs them")
	}
	c.Notice("saved %s; try it:\n  parley members --context %s", path, name)
	return nil
}

func currentContext(c *command.Invocation) string { return command.Unquote(c.Getenv("PARLEY_CONTEXT")) }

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
		c.Notice(`there are no contexts; save one with "parley context add NAME --join HOST:PORT"`)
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
	c.Notice("removed %s", path)
	return nil
}

// takeInvitation replaces an invitation in --join with its seeds, and chooses a directory for the identity.
func (o *contextAddOptions) takeInvitation(c *command.Invocation) (i *charter.Invitation, err error) {
	s := &o.saved
	if value := command.Unquote(c.Getenv("PARLEY_JOIN")); len(s.Join) == 0 && s.Agent+s.Socket == "" && command.IsInvitation(value) {
		s.Join = []string{value}
	}
	warnOfOpenInvitations(c, s.Join)
	if i, s.Join, err = command.TakeInvitation(s.Join); i == nil {
		return nil, err
	}
	for _, seed := range i.Seeds {
		if !slices.Contains(s.Join, seed) {
			s.Join = append(s.Join, seed)
		}
	}
	if s.Identity != "" {
		return i, nil
	}
	dir, err := statedir.Node(i.Cluster, i.Name) // shared with an agent that uses the same invitation
	if charter.IsPattern(i.Name) {
		dir, err = statedir.OfPattern(i.Cluster, i.Name, "context-"+c.Arg(0))
	}
	if err != nil {
		return nil, usage("cannot determine a directory for the identity: %v; set one with --identity", err)
	}
	s.Identity = filepath.Join(cmp.Or(findDataDir(dir, i), freeDataDir(dir)), statedir.Identity)
	return i, nil
}

// openCredentials validates the credentials, or creates them from the invitation. If the cluster has a charter, it also
// joins once, so that the members' addresses are saved with the identity.
func (o *contextAddOptions) openCredentials(ctx context.Context, c *command.Invocation, credentials command.GossipOptions, i *charter.Invitation) error {
	node := cluster.Config{RetryJoin: o.saved.Join, SeedCommand: seedCommands(o.saved.Join), Logger: warningLog(c)}
	if i != nil {
		node.Name = randomName(i.Name)
		node.RetryJoin = slices.DeleteFunc(slices.Clone(o.saved.Join), func(seed string) bool { return slices.Contains(i.Seeds, seed) })
	}
	m, err := openMembership(ctx, c, credentials, i, node)
	if err != nil || m.security == nil || !friend.Of(m.security.Identity).Charter.State().Exists() {
		return err
	}
	way := clusterOptions{Join: o.saved.Join, GossipOptions: credentials}
	joined, err := way.dial(ctx, c)
	if err != nil {
		c.Notice("warning: %s", display.Line(err.Error()))
		return nil
	}
	leaveQuietly(ctx, joined)
	c.Notice("you are %s in cluster %s", m.name, m.cluster)
	return nil
}

func warningLog(c *command.Invocation) *slog.Logger {
	return slog.New(slog.NewTextHandler(c.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
}
