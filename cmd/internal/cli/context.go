package cli

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

func (p *program) contextCommand() *cli.Command {
	const sample = "\n$ parley context add prod --join 10.0.0.5:7946 --identity alice"
	return &cli.Command{
		Name: "context", Category: "Program",
		Usage: "save the way to a cluster under a name",
		Description: `A context holds the flags that lead to one cluster: its seeds and your identity, or a
local agent. Select it with --context NAME or PARLEY_CONTEXT. "parley agent" ignores contexts.

A context ranks like the place that selects it: --context wins over variables, and
PARLEY_CONTEXT over the configuration file. --agent, --socket or --join on the
command line switches PARLEY_CONTEXT off for that call.

Each context is a TOML file in parley/contexts of your configuration directory
(~/.config on Linux). It holds paths, never keys.`,
		CustomHelpTemplate: sample + `
$ parley members --context prod
$ PARLEY_CONTEXT=prod parley send node2 "hello"`,
		Flags:  append(configFlags(), jsonFlag()),
		Action: p.verb("context", 0, 0, (*call).contextList),
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "save a context", ArgsUsage: "NAME",
				Description:        "Only the flags on the command line are saved. Paths are saved as absolute paths.",
				CustomHelpTemplate: sample + "\n$ parley context add here --agent node1",
				Flags:              append(contextFlags(), boolean("force", "", "replace an existing context of that name")),
				Action:             p.verb("context", 1, 1, (*call).contextAdd),
			},
			{
				Name: "ls", Aliases: []string{"list"}, Usage: "list the contexts; a star marks that of PARLEY_CONTEXT",
				CustomHelpTemplate: "\n$ parley context ls",
				Flags:              append(configFlags(), jsonFlag()),
				Action:             p.verb("context", 0, 0, (*call).contextList),
			},
			{
				Name: "show", Usage: "print a context, by default that of PARLEY_CONTEXT", ArgsUsage: "[NAME]",
				CustomHelpTemplate: sample + "\n$ parley context show prod",
				Flags:              append(configFlags(), jsonFlag()),
				Action:             p.verb("context", 0, 1, (*call).contextShow),
			},
			{
				Name: "rm", Aliases: []string{"remove", "delete"}, Usage: "remove a context; its identity and key files stay", ArgsUsage: "NAME",
				CustomHelpTemplate: sample + "\n$ parley context rm prod",
				Action:             p.verb("context", 1, 1, (*call).contextRemove),
			},
		},
	}
}

// contextKeys names the flags that a context holds.
var contextKeys = []string{"agent", "socket", "join", "identity", "cluster", "key-file", "profile", "insecure"}

func contextFlags() []cli.Flag {
	return slices.DeleteFunc(mailFlags(), func(f cli.Flag) bool { return !slices.Contains(contextKeys, f.Names()[0]) })
}

// applyContext adds the assignments of the selected context to all. It drops what
// weaker sources say about the cluster, so that two clusters' settings never mix.
func (c *call) applyContext(all assignments) error {
	name, selection := all.value("context"), all["context"]
	if name == "" || max(all["agent"].from, all["socket"].from, all["join"].from) > selection.from {
		return nil
	}
	for _, rival := range []assignment{all["agent"], all["socket"]} {
		if rival.from == selection.from {
			return usage("%s and %s both select a cluster; give one of them", selection.origin, rival.origin)
		}
	}
	saved, err := c.loadContext(name)
	if err != nil {
		return usage("%s: %v", selection.origin, err)
	}
	values := saved.values()
	// For "parley sp" the flag also turns off the checks of TLS, which a context must not do.
	delete(values, "insecure")
	saved.Insecure = saved.Insecure && all["insecure"].from < selection.from
	c.selected = saved
	for _, key := range contextKeys {
		if all[key].from >= selection.from {
			continue
		}
		delete(all, key)
		if len(values[key]) > 0 {
			all[key] = assignment{values[key], selection.from, saved.File}
		}
	}
	return nil
}

func (c *call) contextAdd() error {
	name := c.Args().First()
	path, err := c.contextPath(name)
	if err != nil {
		return err
	}
	if _, err := os.Lstat(path); err == nil && !c.Bool("force") {
		return usage("the context %s exists; --force replaces it", name)
	}
	given := configFile{"join": c.StringSlice("join")}
	for _, key := range contextKeys {
		if key != "join" && c.IsSet(key) {
			given[key] = []string{c.String(key)}
		}
	}
	saved, err := newContext(given, ".")
	if err != nil {
		return usage("the context %s was not saved: %v", name, err)
	}
	if _, err := c.member(); err != nil {
		return err
	}
	if err := saved.save(path); err != nil {
		return usage("the context %s was not saved: %v", name, err)
	}
	c.say("saved %s; try it:\n  parley members --context %s", path, name)
	return nil
}

// currentContext returns the value of PARLEY_CONTEXT.
func (p *program) currentContext() string {
	name, _ := p.env(envName("", "context"))
	return unquote(name)
}

func (c *call) contextList() error {
	all, err := c.contextNames()
	if err != nil {
		return err
	}
	if len(all) == 0 {
		c.say(`there are no contexts; "parley context add NAME --join HOST:PORT" saves one`)
		return nil
	}
	rows := [][]cell{{{"NAME", faint}, {"THROUGH", faint}, {"CREDENTIALS", faint}}}
	var broken []string
	for _, name := range all {
		saved, err := c.loadContext(name)
		if err != nil {
			broken = append(broken, err.Error())
			continue
		}
		if c.Bool("json") {
			if err := c.line(saved); err != nil {
				return err
			}
		}
		if name == c.currentContext() {
			name += " *"
		}
		through := cmp.Or(strings.Join(saved.Join, ","), saved.Socket, "agent "+saved.Agent)
		credentials := cmp.Or(saved.Identity, saved.KeyFile, "-")
		if saved.Insecure {
			credentials += " (insecure)"
		}
		rows = append(rows, []cell{{name, bold}, {through, plain}, {credentials, plain}})
	}
	if !c.Bool("json") {
		c.table(rows)
	}
	if len(broken) > 0 {
		return usage("%s", strings.Join(broken, "; "))
	}
	return nil
}

func (c *call) contextShow() error {
	name := cmp.Or(c.Args().First(), c.currentContext())
	if name == "" {
		return usage(`context show needs a NAME, or PARLEY_CONTEXT; "parley context ls" lists them`)
	}
	saved, err := c.loadContext(name)
	if err != nil {
		return err
	}
	if c.Bool("json") {
		return c.line(saved)
	}
	rows, values := [][]cell{{{"file", faint}, {saved.File, plain}}}, saved.values()
	for _, key := range contextKeys {
		for _, value := range values[key] {
			rows = append(rows, []cell{{key, faint}, {value, plain}})
		}
	}
	c.table(rows)
	return nil
}

func (c *call) contextRemove() error {
	name := c.Args().First()
	path, err := c.contextPath(name)
	if err != nil {
		return err
	}
	switch err := os.Remove(path); {
	case errors.Is(err, fs.ErrNotExist):
		return c.unknownContext(name)
	case err != nil:
		return usage("the context %s was not removed: %v", name, err)
	}
	c.say("removed %s", path)
	return nil
}
