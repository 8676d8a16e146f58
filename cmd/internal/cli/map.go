package cli

import (
	"context"
	"unicode/utf8"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

func mapCommand() *command.Command {
	return &command.Command{
		Name: "map", Category: "Cluster",
		Summary: "list, get, set, delete or watch the keys of a shared map",
		Description: `A shared map is a replicated key-value store with JSON values, for data such as feature
flags. Each agent with --map NAME has a copy, as does each Go program that shares that name.
Maps are eventually consistent and last-writer-wins, so do not use one as a lock.

The commands use the local agent's copy, even during a network partition. They print a
notice if the agent has found no other copy or has not caught up. With --wait, they fail
unless the agent has caught up or is alone.

With --join, the ls, get and watch commands fetch a temporary copy. In that case, name the
map with the same options as the agents, such as online:owned. Only an agent can write.`,
		Examples: `
$ parley map
$ parley map set flags uploads 20
$ parley map get flags uploads
$ parley map watch flags # until Ctrl-C`,
		Options: command.New[mapListOptions],
		Subcommands: []*command.Command{
			{
				Name: "ls", Aliases: []string{"list"}, Summary: "list the agent's maps, or the keys and values of one", Args: "[MAP [PREFIX]]", MaxArgs: 2,
				Description: "Keys are sorted. A key that is not a single printable word is quoted.",
				Examples: `
$ parley map ls
$ parley map ls flags beta/
$ parley map ls flags --json | jq -s from_entries`,
				Options: command.New[mapListOptions],
			},
			{
				Name: "get", Summary: "print the value of a key", Args: "MAP KEY", MinArgs: 2, MaxArgs: 2,
				Description: `Prints the value as JSON. If the key does not exist, the exit code is 3, or 5 if the
agent's copy has not caught up.`,
				Examples: `
$ parley map get flags banner
$ parley map get flags banner --text`,
				Options: command.New[mapGetOptions],
			},
			{
				Name: "set", Summary: "set a key", Args: "MAP KEY [VALUE]", MinArgs: 2, MaxArgs: 3,
				Description: `VALUE is up to 1 MiB of JSON, or any text with --text. If VALUE is omitted or "-", it is read
from standard input, without the final newline. The command returns once the agent has the
value. In an owned map, the key exists only as long as the agent runs.`,
				Examples: `
$ parley map set flags uploads 20
$ parley map set flags banner --text "Closed today"
$ echo '{"percent": 5}' | parley map set flags beta/search --default`,
				Options: command.New[mapSetOptions],
			},
			{
				Name: "delete", Dangerous: true, Aliases: []string{"rm"}, Summary: "delete a key", Args: "MAP KEY", MinArgs: 2, MaxArgs: 2,
				Description: `Deleting a key that does not exist is not an error. In an owned map, an agent can delete only
the keys that were set through it.`,
				Examples: "$ parley map delete flags banner",
				Options:  command.New[mapDeleteOptions],
			},
			{
				Name: "watch", Summary: "print the keys of a map, and then their changes", Args: "MAP [PREFIX]", MinArgs: 1, MaxArgs: 2,
				Description: `Prints "set KEY VALUE" for each key, then "ready", and then "set KEY VALUE" or "deleted KEY"
for each change. With --json, each object has the fields type, key and value. A slow reader
gets only the latest value of each key. If the agent stops, the exit code is 2.`,
				Examples: `
$ parley map watch flags # until Ctrl-C
$ parley map watch flags beta/ --json # until Ctrl-C`,
				Options: command.New[mapWatchOptions],
			},
		},
	}
}

// mapOptions are the flags that all map subcommands share. Map-specific flags have no configuration keys, because a
// [map] table would collide with the agent's "map" key.
type mapOptions struct {
	clusterOptions
	json bool

	state api.MapState // state of the agent's copy, once it has answered
}

func (o *mapOptions) Flags(f *command.Flags) {
	o.localFlags(f)
	o.JoinOptions.Flags(f)
}

func (o *mapOptions) localFlags(f *command.Flags) {
	f.Bool(&o.wait, "wait", "wait up to --timeout for the local agent, and fail if its copy is still catching up").Alias("w").CommandLineOnly()
	f.JSON(&o.json)
	f.CompleteArgs(o.completeMaps)
	o.localOptions.Flags(f)
}

func (o *mapOptions) completeMaps(ctx context.Context, c *command.Invocation) (names []string) {
	if len(c.Args) > 0 || c.Command.MaxArgs == 0 {
		return nil
	}
	maps, _ := o.heldMaps(ctx, c)
	for _, m := range maps {
		names = append(names, m.Name)
	}
	return names
}

func (o *mapOptions) heldMaps(ctx context.Context, c *command.Invocation) (maps []api.MapInfo, err error) {
	err = o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		maps, err = a.Maps(ctx, o.timeout)
		return err
	})
	return maps, err
}

func (o *mapOptions) check(c *command.Invocation) error {
	if !utf8.ValidString(c.Arg(1)) {
		return usage("keys must be UTF-8 text, but %s is not", quote(c.Arg(1)))
	}
	if o.timeout <= 0 {
		return usage("--timeout is %v; it must be greater than 0", o.timeout)
	}
	return nil
}

func (o *mapOptions) withAgentsMap(ctx context.Context, c *command.Invocation, do func(context.Context, agentconn.Map) error) error {
	if err := o.check(c); err != nil {
		return err
	}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		a, err := o.agent(ctx, c)
		if err != nil {
			return err
		}
		defer a.Close()
		found := func(state api.MapState) { o.noteState(c, state) }
		return do(ctx, agentconn.Map{Agent: a.Client, Name: c.Arg(0), Timeout: o.timeout, Wait: o.wait, OnState: found, Idle: c.Flush})
	})
}

func (o *mapOptions) noteState(c *command.Invocation, state api.MapState) {
	o.state = state
	if state.Warning != "" {
		c.Notice("warning: %s", display.Line(state.Warning))
	} else if state.Sync == api.SyncAlone {
		c.Notice("the agent has found no other copy of the map %s to synchronize with", c.Arg(0))
	}
}
