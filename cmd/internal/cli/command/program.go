package command

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

// A Program is a set of commands and their shared help and configuration.
type Program struct {
	Summary  string
	Commands []*Command // must include "help" and "version"

	Common      []string // commands that the help lists first
	Description string   // shown in the full help
	Examples    string   // one "$ COMMAND" per line
	Topics      []Topic

	// Daemon is the name of the command that runs a node, or "". Errors suggest it when the user passes its flags
	// without a command.
	Daemon string

	Tables []Table

	// ForeignCommands maps other programs' commands to the closest equivalent in this one.
	ForeignCommands map[string]string

	// ForeignFlag returns advice for another program's flag, or "". It may be nil.
	ForeignFlag func(command, flag string) string
}

// Usage returns the fault for a wrong command line or setting: exit code 1.
func Usage(format string, args ...any) *api.Fault {
	return api.NewFault(api.CodeUsage, "", fmt.Sprintf(format, args...), nil)
}

// Run runs a command line, or answers a request for completion. args begins with the program's name.
func (p *Program) Run(ctx context.Context, console *Console, args []string) error {
	if before, current, ok := completionRequest(args); ok {
		p.complete(ctx, console, before, current)
		return nil
	}
	c, options, err := p.Parse(console, args)
	if err == nil {
		err = c.checkArgs()
	}
	if err != nil {
		return redactUsage(args, err)
	}
	return options.Run(ctx, c)
}

// Parse finds the command that args name, and fills its options from all sources.
// It does not check the number of arguments.
func (p *Program) Parse(console *Console, args []string) (*Invocation, Options, error) {
	p.prepare()
	console.json = asksForJSON(args)
	args, err := p.arrange(args)
	if err != nil {
		return nil, nil, err
	}
	c, err := p.parse(console, args)
	if err != nil {
		return nil, nil, err
	}
	options := c.Command.Options()
	flags := flagsOf(options).all
	ignored, err := c.fill(flags)
	if err != nil {
		return nil, nil, err
	}
	console.json = slices.ContainsFunc(flags, func(f *flag) bool { return f.selectsJSON && *f.field.(*bool) })
	c.warnOfServiceLinks(ignored)
	return c, options, nil
}

func (p *Program) prepare() {
	for _, c := range withSubcommands(p.Commands...) {
		for _, sub := range c.Subcommands {
			sub.parent = c
		}
		c.folded = make(map[string]*Command)
		for _, f := range c.Folded {
			c.folded[f.Name] = find(p.Commands, f.Command)
		}
		if c.flags == nil {
			c.flags = flagsOf(c.Options()).all
		}
	}
}

// Check reports mistakes in the command declarations. It is meant for tests.
func (p *Program) Check() error {
	p.prepare()
	var mistakes []error
	for _, name := range p.Common {
		if find(p.Commands, name) == nil {
			mistakes = append(mistakes, fmt.Errorf("the common command %s does not exist", name))
		}
	}
	for _, c := range withSubcommands(p.Commands...) {
		seen := make(map[string]bool)
		if !c.Dangerous && (soundsDangerous.MatchString(c.Name) || soundsDangerous.MatchString(c.Summary)) {
			mistakes = append(mistakes, fmt.Errorf("%s must be marked Dangerous", c.Path()))
		}
		for _, f := range c.flags {
			if !f.dangerous && (soundsDangerous.MatchString(f.name) || soundsDangerous.MatchString(f.usage)) {
				mistakes = append(mistakes, fmt.Errorf("%s --%s must be marked Dangerous", c.Path(), f.name))
			}
			for _, name := range f.names() {
				if seen[name] {
					mistakes = append(mistakes, fmt.Errorf("%s has two flags %s", c.Path(), name))
				}
				seen[name] = true
			}
		}
		for _, f := range c.Folded {
			if c.folded[f.Name] == nil || c.Subcommand(f.Name) != nil {
				mistakes = append(mistakes, fmt.Errorf("%s %s cannot stand for %s", c.Path(), f.Name, f.Command))
			}
		}
		for _, name := range c.CommonFlags {
			if !seen[name] {
				mistakes = append(mistakes, fmt.Errorf("%s lacks its common flag %s", c.Path(), name))
			}
		}
		if c.ArgumentFlag != "" && !seen[c.ArgumentFlag] {
			mistakes = append(mistakes, fmt.Errorf("%s lacks its ArgumentFlag %s", c.Path(), c.ArgumentFlag))
		}
		if (c.Args == "") != (c.MaxArgs == 0) {
			mistakes = append(mistakes, fmt.Errorf("%s has Args %q and MaxArgs %d", c.Path(), c.Args, c.MaxArgs))
		}
		if c.Summary == "" || !strings.Contains(c.Examples, "$ ") {
			mistakes = append(mistakes, fmt.Errorf("%s lacks a summary or examples", c.Path()))
		}
	}
	return errors.Join(mistakes...)
}

func (p *Program) lookup(path []string) (c *Command, err error) {
	commands := p.Commands
	for i, word := range path {
		next := find(commands, word)
		if next == nil && c != nil {
			next = c.folded[word]
		}
		if next != nil {
			c, commands = next, next.Subcommands
			continue
		}
		if ours := p.ForeignCommands[word]; ours != "" && i == 0 {
			return nil, Usage(`unknown command %q; the closest equivalent is "parley %s"`, word, ours)
		}
		help := strings.Join(append([]string{"parley help"}, path[:i]...), " ")
		if i == 0 && p.topic(word) != nil {
			return nil, Usage(`unknown command %q; "parley help %s" shows %s`, word, word, p.topic(word).Summary)
		}
		return nil, Usage("unknown command %q%s", word, commandHint(word, commands, nil, fmt.Sprintf("%q lists them", help)))
	}
	return c, nil
}

func (p *Program) foreignFlag(command, flag string) string {
	if p.ForeignFlag == nil {
		return ""
	}
	return p.ForeignFlag(command, flag)
}

func (c *Invocation) checkArgs() error {
	command := c.Command
	wanted := command.Args
	hint := "usage: " + strings.TrimSpace(command.fullName()+" "+command.Args)
	if slices.ContainsFunc(c.Args, charter.HasInvitation) && !strings.Contains(wanted, "BODY") {
		return Usage("%s", invitationPlace)
	}
	if len(c.Args) < command.MinArgs {
		return Usage("missing argument; %s", hint)
	}
	if command.MaxArgs == Many || len(c.Args) <= command.MaxArgs {
		return nil
	}
	extra := c.Args[command.MaxArgs]
	if strings.Contains(wanted, "BODY") {
		hint += " (put a body of several words in quotes)"
	}
	switch _, isSwitch := ParseSwitch(extra); {
	case len(c.Args) == command.MaxArgs+1 && slices.Contains(c.Args, "json") && command.HasFlag("json"):
		extra, hint = "json", hint+"; or did you mean --json?" // as in "send -o json", where -o takes no value
	case strings.Contains(wanted, "BODY"): // any word may be part of the body
	case isSwitch && len(extra) > 1:
		hint = "write a boolean flag as --FLAG or --FLAG=false"
	case strings.Contains(extra, ":") && flagsByName(command)["join"] != nil && cluster.CheckSeed(extra) == nil:
		hint = fmt.Sprintf("did you mean --join %s?", extra)
	case command.ArgumentFlag != "":
		hint = fmt.Sprintf("did you mean --%s %s?", command.ArgumentFlag, display.Word(extra))
	}
	return Usage("unexpected argument %q; %s", extra, hint)
}
