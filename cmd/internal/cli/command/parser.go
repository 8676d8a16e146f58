package command

import (
	"io"
	"time"

	"github.com/urfave/cli/v2"
)

// parse parses a command line that arrange has ordered. The Invocation has its command, arguments and command-line
// flags set.
func (p *Program) parse(console *Console, args []string) (*Invocation, error) {
	c := &Invocation{Console: console, program: p, typed: make(assignments)}
	app := &cli.App{
		Name:                      "parley",
		HideHelp:                  true,
		HideHelpCommand:           true,
		HideVersion:               true,
		DisableSliceFlagSeparator: true,
		Writer:                    io.Discard,
		ErrWriter:                 io.Discard,
		ExitErrHandler:            func(*cli.Context, error) {},
		Commands:                  c.parserCommands(p.Commands),
	}
	if err := app.Run(args); err != nil {
		return nil, err
	}
	return c, nil
}

func (c *Invocation) parserCommands(commands []*Command) (all []*cli.Command) {
	for _, command := range commands {
		one := &cli.Command{
			Name:            command.Name,
			HideHelp:        true,
			HideHelpCommand: true,
			Subcommands:     c.parserCommands(command.Subcommands),
			OnUsageError:    func(_ *cli.Context, err error, _ bool) error { return Usage("%v", err) },
			Action: func(parsed *cli.Context) error {
				c.store(command, parsed)
				return nil
			},
		}
		for _, f := range command.flags {
			one.Flags = append(one.Flags, f.parserFlag())
		}
		all = append(all, one)
	}
	return all
}

// parserFlag omits aliases, because arrange has already expanded them.
func (f *flag) parserFlag() cli.Flag {
	switch f.field.(type) {
	case *[]string:
		return &cli.StringSliceFlag{Name: f.name, KeepSpace: true}
	case *bool:
		return &cli.BoolFlag{Name: f.name}
	case *int:
		return &cli.IntFlag{Name: f.name}
	case *time.Duration:
		return &cli.DurationFlag{Name: f.name}
	}
	return &cli.StringFlag{Name: f.name}
}

func (c *Invocation) store(command *Command, parsed *cli.Context) {
	c.Command, c.Args = command, parsed.Args().Slice()
	for _, f := range command.flags {
		if !parsed.IsSet(f.name) {
			continue
		}
		values := []string{parsed.String(f.name)}
		if f.isList() {
			values = parsed.StringSlice(f.name)
		}
		c.typed[f.name] = assignment{values, FromFlag, "--" + f.name}
	}
}
