package cli

import (
	"context"
	"flag"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/command"
	"github.com/urfave/cli/v2"
)

// This file and flags.go run the commands that have no typed options yet. They go with the last of those.

// program receives what a command passes to verb.
type program struct {
	least, most int
	do          func(*call) error
}

func (p *program) verb(_ string, least, most int, do func(*call) error) cli.ActionFunc {
	return func(*cli.Context) error {
		p.least, p.most, p.do = least, most, do
		return nil
	}
}

func legacy(declare func(*program) *cli.Command) *command.Command {
	p := new(program)
	old := declare(p)
	return p.convert(old, old.Name)
}

func (p *program) convert(old *cli.Command, top string) *command.Command {
	_ = old.Action(nil)
	do := p.do
	c := &command.Command{
		Name: old.Name, Aliases: old.Aliases, Category: old.Category, Summary: old.Usage, Description: old.Description,
		Examples: old.CustomHelpTemplate, Args: old.ArgsUsage, MinArgs: p.least, MaxArgs: p.most,
		TopLevel: top == "agent", ArgumentFlag: map[string]string{"agent": "name", "listen": "topic"}[top],
		Options: func() command.Options { return &legacyOptions{old: old, top: top, do: do} },
	}
	for _, group := range legacyHeadings(top) {
		c.Headings = append(c.Headings, group.title)
	}
	for _, sub := range old.Subcommands {
		c.Subcommands = append(c.Subcommands, p.convert(sub, top))
	}
	return c
}

type flagGroup struct{ title, flags string }

func legacyHeadings(top string) []flagGroup {
	client := []flagGroup{
		{command.AgentHeading, "agent socket context config"},
		{command.JoinHeading, "join identity cluster key-file key profile insecure"},
	}
	switch top {
	case "agent":
		return []flagGroup{
			{"Cluster", "join retry-join cluster profile"},
			{"Network", "bind advertise rep-port pull-port relay endpoints"},
			{"Security", "identity insecure key-file key"},
			{"Plain SP", "plain plain-rep-port plain-pull-port"},
			{"HTTP", "http http-token-file http-host http-origin monitor monitor-host"},
			{"Process", "config check grace socket ready-file log-level log-format"},
		}
	}
	return client
}

var legacyChoices = map[string][]string{
	"format":     {"line", "raw", "ascii", "quoted", "hex", "msgpack", "json", "no"},
	"log-format": {"text", "json"},
	"log-level":  {"debug", "info", "warn", "error"},
	"plain":      {"on", "off"},
	"print":      {"auto", "on", "off"},
	"profile":    {"lan", "wan", "local"},
	"relay":      {"on", "off"},
}

type legacyOptions struct {
	old *cli.Command
	top string
	do  func(*call) error
}

func (o *legacyOptions) Flags(f *command.Flags) {
	for _, old := range o.old.Flags {
		switch old := old.(type) {
		case *cli.StringFlag:
			switch old.Name {
			case "agent":
				new(command.AgentOptions).Flags(f)
			case "socket", "context", "config":
				if o.top == "agent" {
					describeLegacy(o, f.String(new(string), old.Name, old.Usage), old, old.Hidden)
				}
			case "cluster":
				describeLegacy(o, f.Cluster(new(string), old.Usage), old, old.Hidden)
			default:
				describeLegacy(o, f.String(new(string), old.Name, old.Usage).Default(old.Value), old, old.Hidden)
			}
		case *cli.StringSliceFlag:
			declare := f.List
			if old.Name == "join" || old.Name == "retry-join" {
				declare = f.Seeds
			}
			list := declare(new([]string), old.Name, old.Usage)
			if old.KeepSpace {
				list.KeepSpace()
			}
			describeLegacy(o, list, old, old.Hidden)
		case *cli.BoolFlag:
			if old.Name == "json" {
				old.Aliases = nil
				describeLegacy(o, f.JSON(new(bool)), old, old.Hidden)
			} else {
				describeLegacy(o, f.Bool(new(bool), old.Name, old.Usage), old, old.Hidden)
			}
		case *cli.IntFlag:
			describeLegacy(o, f.Int(new(int), old.Name, old.Usage).Default(old.Value), old, old.Hidden)
		case *cli.DurationFlag:
			describeLegacy(o, f.Duration(new(time.Duration), old.Name, old.Usage).Default(old.Value), old, old.Hidden)
		}
	}
}

func (o *legacyOptions) fromMembers(pick func(*command.Call, api.Member) []string) command.Completer {
	return func(ctx context.Context, c *command.Call) []string {
		return o.call(ctx, c).cluster().fromMembers(ctx, c, func(m api.Member) []string { return pick(c, m) })
	}
}

func describeLegacy[T any](o *legacyOptions, f command.Flag[T], old cli.Flag, hidden bool) {
	name := old.Names()[0]
	f.Alias(old.Names()[1:]...)
	if hidden {
		f.Hidden()
	}
	if slices.Contains(globalFlags, name) {
		f.Global()
	}
	for _, group := range slices.Backward(legacyHeadings(o.top)) {
		if slices.Contains(strings.Fields(group.flags), name) {
			f.Heading(group.title)
		}
	}
	if choices := legacyChoices[name]; choices != nil {
		f.Choices(choices...)
	}
	switch name {
	case "check":
		f.CommandLineOnly()
	case "plain", "relay", "print":
		f.OnOff()
	case "data", "subscribe", "exec", "worker":
		f.Verbatim()
	}
	switch o.top + " --" + name {
	case "listen --group":
		f.Complete(o.fromMembers(func(_ *command.Call, m api.Member) (all []string) {
			m.Tags = nil // they cannot be entered
			for _, group := range groupsOf(m) {
				all = append(all, group[1:])
			}
			return all
		}))
	}
}

func (o *legacyOptions) Run(ctx context.Context, c *command.Call) error { return o.do(o.call(ctx, c)) }

func (o *legacyOptions) call(ctx context.Context, typed *command.Call) *call {
	c := &call{Console: typed.Console, typed: typed, options: o, from: make(map[string]command.Source)}
	set := flag.NewFlagSet(o.old.Name, flag.ContinueOnError)
	for _, f := range o.old.Flags {
		_ = f.Apply(set)
	}
	for name, setting := range typed.Settings() {
		if !setting.From.Given() {
			continue
		}
		c.from[name] = setting.From
		for _, value := range setting.Values {
			_ = set.Set(name, value)
		}
	}
	_ = set.Parse(append([]string{"--"}, typed.Args...))
	c.Context = cli.NewContext(nil, set, nil)
	c.Context.Context = ctx
	return c
}

// call is one use of a command without typed options.
type call struct {
	*cli.Context
	*command.Console
	typed   *command.Call
	options *legacyOptions
	from    map[string]command.Source
}

const (
	fromDefault = command.FromDefault
	fromFile    = command.FromFile
	fromEnv     = command.FromEnv
	fromFlag    = command.FromFlag
)

func (c *call) say(format string, args ...any) { c.Say(format, args...) }
func (c *call) line(v any) error               { return c.PrintJSON(v) }
func (c *call) write(s string)                 { _ = c.Print(s) }
func (c *call) writeBody(body []byte) error    { return c.PrintBody(body) }
func (c *call) table(rows [][]cell)            { printTable(c.typed, rows) }
func (c *call) env(name string) (string, bool) { return c.LookupEnv(name) }
func (c *call) exit(code int)                  { os.Exit(code) }

func (c *call) interruptible(do func(context.Context) error) error {
	return command.Interruptible(c.Context.Context, do)
}

// cluster returns the shared flags of c as typed options.
func (c *call) cluster() *clusterOptions {
	o := new(clusterOptions)
	o.Agent, o.AgentFrom = c.String("agent"), c.from["agent"]
	o.Socket, o.SocketFrom = c.String("socket"), c.from["socket"]
	o.timeout, o.wait = c.Duration("timeout"), c.Bool("wait")
	o.Join, o.Verbose, o.Insecure = c.StringSlice("join"), c.Bool("verbose"), c.Bool("insecure")
	o.Identity, o.IdentityFrom = c.String("identity"), c.from["identity"]
	o.KeyFile, o.KeyFileFrom = c.String("key-file"), c.from["key-file"]
	o.Key, o.KeyFrom = c.String("key"), c.from["key"]
	o.Cluster, o.Profile = c.String("cluster"), c.String("profile")
	return o
}

func (c *call) agent() (*client.Client, error) { return c.agentWithin(c.Context.Context) }

func (c *call) agentWithin(ctx context.Context) (*client.Client, error) {
	return c.cluster().agent(ctx, c.typed)
}

func (c *call) withAgent(do func(context.Context, *client.Client) error) error {
	return c.cluster().withAgent(c.Context.Context, c.typed, do)
}

func (c *call) member() (membership, error) { return membershipOf(c.typed, c.cluster().GossipOptions) }

func withoutServer(do func(*call) error) func(*call) error {
	return func(c *call) error {
		if err := rejectServer(c.typed, c.String("socket")); err != nil {
			return err
		}
		return do(c)
	}
}

func identityFlag() cli.Flag {
	return text("identity", "", "`DIRECTORY` from \"parley ca issue\", whose certificate proves the node's name and cluster", "")
}

func insecureFlag(usage string) cli.Flag { return boolean("insecure", "", usage) }
