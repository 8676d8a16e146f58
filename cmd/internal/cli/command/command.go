package command

import (
	"context"
	"slices"
	"strings"
)

// Command describes a command of the program, such as "send", or a subcommand, such as "ca issue".
type Command struct {
	Name    string
	Aliases []string

	Category    string // the heading in the list of commands
	Summary     string // one line
	Description string // paragraphs; indented lines are not wrapped
	Examples    string // one "$ COMMAND" per line

	// CommonFlags are the names of the flags that the help shows first, before the description.
	CommonFlags []string

	// Headings sets the order of the flag headings. Unlisted headings follow in the order of their first flag.
	Headings []string

	Args             string // as the help shows them: "NODE [BODY]"
	MinArgs, MaxArgs int    // MaxArgs may be Many

	// ArgumentFlag is the flag to suggest when the user passes an unexpected argument.
	ArgumentFlag string

	// Options returns new, empty options. It is usually [New] with the options type.
	Options     func() Options
	Subcommands []*Command

	// Folded lists top-level commands that can also be invoked as subcommands of this one. They keep their own
	// environment variables and configuration keys.
	Folded []Fold

	// TopLevel puts the command's configuration keys at the top level of the file, instead of in a table.
	TopLevel bool

	// Dangerous marks a command that destroys data or takes something out of service. It is never suggested for a
	// mistyped command or flag.
	Dangerous bool

	// IgnoresBadConfig runs the command even if the configuration file cannot be read.
	IgnoresBadConfig bool

	// Rewrite, if set, translates args before they are parsed, for example from another program's syntax. takesValue
	// has an entry for every name and alias of the flags of the command and its subcommands.
	Rewrite func(args []string, takesValue map[string]bool) []string

	parent *Command
	folded map[string]*Command // by Fold.Name
	flags  []*flag             // for metadata only; bound to options that are never run
}

// A Fold gives a top-level command a second name as a subcommand of another.
type Fold struct{ Name, Command string }

// Many is the MaxArgs of a command that takes any number of arguments.
const Many = -1

// Options holds the values of a command's flags, and runs the command.
type Options interface {
	FlagSet
	// Run runs the command. Cancelling ctx acts like an interrupt.
	Run(ctx context.Context, c *Invocation) error
}

func New[T any, P interface {
	*T
	Options
}]() Options {
	return P(new(T))
}

func (c *Command) Path() string {
	if c.parent == nil {
		return c.Name
	}
	return c.parent.Name + " " + c.Name
}

func (c *Command) Subcommand(name string) *Command { return find(c.Subcommands, name) }

func (c *Command) nextWords() []string {
	all := names(c.Subcommands)
	for _, f := range c.Folded {
		all = append(all, f.Name)
	}
	return all
}

func (c *Command) HasFlag(name string) bool { return flagsByName(c)[name] != nil }

func (c *Command) words() []string { return strings.Fields(c.Path()) }

func (c *Command) fullName() string { return "parley " + c.Path() }

func (c *Command) top() *Command {
	if c.parent == nil {
		return c
	}
	return c.parent
}

// table returns the name of the configuration table for c's flags, or "" for the top level.
func (c *Command) table() string {
	if c.top().TopLevel {
		return ""
	}
	return c.top().Name
}

func (c *Command) hasName(word string) bool {
	return c.Name == word || slices.Contains(c.Aliases, word)
}

func (c *Command) visibleFlags() []*flag {
	rank := func(f *flag) int {
		if i := slices.Index(c.CommonFlags, f.name); i >= 0 {
			return i
		}
		return len(c.CommonFlags)
	}
	visible := slices.DeleteFunc(slices.Clone(c.flags), func(f *flag) bool { return f.hidden })
	slices.SortStableFunc(visible, func(a, b *flag) int { return rank(a) - rank(b) })
	return visible
}

func find(commands []*Command, word string) *Command {
	i := slices.IndexFunc(commands, func(c *Command) bool { return c.hasName(word) })
	if i < 0 {
		return nil
	}
	return commands[i]
}

func names(commands []*Command) (all []string) {
	for _, c := range commands {
		all = append(all, c.Name)
	}
	return all
}

func withSubcommands(commands ...*Command) (all []*Command) {
	for _, c := range commands {
		all = append(append(all, c), c.Subcommands...)
	}
	return all
}

// flagsByName indexes the flags of commands by name and alias. On a collision it prefers a flag that takes a value,
// and then a flag whose primary name matches.
func flagsByName(commands ...*Command) map[string]*flag {
	known := make(map[string]*flag)
	for _, c := range commands {
		for _, f := range c.flags {
			for i, name := range f.names() {
				if known[name] == nil || f.takesValue() && (i == 0 || !known[name].takesValue()) {
					known[name] = f
				}
			}
		}
	}
	return known
}

func allFlagsByName(commands ...*Command) map[string]*flag {
	return flagsByName(withSubcommands(commands...)...)
}
