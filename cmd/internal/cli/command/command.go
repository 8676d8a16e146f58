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
	Examples    string // one "$ COMMAND" a line

	// CommonFlags are the names of the flags that the help shows first, before the description.
	CommonFlags []string

	// Headings orders the headings of flags. Those that it lacks follow in the order of their first flag.
	Headings []string

	Args             string // as the help shows them: "NODE [BODY]"
	MinArgs, MaxArgs int    // MaxArgs may be Many

	// ArgumentFlag names the flag that a surplus argument was probably meant for.
	ArgumentFlag string

	// Options returns new, empty options. [New] makes such a function.
	Options     func() Options
	Subcommands []*Command

	// Folded are top-level commands that can be typed as subcommands too. They keep their variables and keys.
	Folded []Fold

	// TopLevel puts the keys of all flags at the top of the configuration file, as for global flags.
	TopLevel bool

	// Dangerous marks a command that destroys data or takes something out of service. No error suggests it for a
	// mistyped command or flag.
	Dangerous bool

	// IgnoresBadConfig runs the command even if the configuration file cannot be read.
	IgnoresBadConfig bool

	// Rewrite translates the spellings of another program, before args are parsed. takesValue has
	// an entry for each name of each flag of the command and its subcommands.
	Rewrite func(args []string, takesValue map[string]bool) []string

	parent *Command
	folded map[string]*Command // by Fold.Name
	flags  []*flag             // bound to options that never run
}

// Fold makes Name, after a command, another spelling of the top-level Command.
type Fold struct{ Name, Command string }

// Many is the MaxArgs of a command that takes any number of arguments.
const Many = -1

// Options are the values of a command's flags, and what the command does with them.
type Options interface {
	FlagSet
	// Run runs the command. The end of ctx acts like an interrupt.
	Run(ctx context.Context, c *Invocation) error
}

// New returns a new T. New[T] is a value for [Command.Options].
func New[T any, P interface {
	*T
	Options
}]() Options {
	return P(new(T))
}

// Path returns the words that name c, such as "ca issue".
func (c *Command) Path() string {
	if c.parent == nil {
		return c.Name
	}
	return c.parent.Name + " " + c.Name
}

// Subcommand returns the subcommand of that name, or nil.
func (c *Command) Subcommand(name string) *Command { return find(c.Subcommands, name) }

// nextWords returns the words that may follow c and select a command.
func (c *Command) nextWords() []string {
	all := names(c.Subcommands)
	for _, f := range c.Folded {
		all = append(all, f.Name)
	}
	return all
}

// HasFlag reports whether c has a flag of that name.
func (c *Command) HasFlag(name string) bool { return flagsByName(c)[name] != nil }

func (c *Command) words() []string { return strings.Fields(c.Path()) }

func (c *Command) fullName() string { return "parley " + c.Path() }

// top returns the top-level command that c is or belongs to.
func (c *Command) top() *Command {
	if c.parent == nil {
		return c
	}
	return c.parent
}

// table returns the table of the configuration file that has c's flags, or "" for the top level.
func (c *Command) table() string {
	if c.top().TopLevel {
		return ""
	}
	return c.top().Name
}

func (c *Command) hasName(word string) bool {
	return c.Name == word || slices.Contains(c.Aliases, word)
}

// visibleFlags returns the flags that the help shows: CommonFlags in their order, then the others as declared.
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

// withSubcommands returns each command, followed by its subcommands.
func withSubcommands(commands ...*Command) (all []*Command) {
	for _, c := range commands {
		all = append(append(all, c), c.Subcommands...)
	}
	return all
}

// flagsByName returns the flags of commands under all of their names. Of two flags with
// one name it prefers the one that takes a value, and then the one whose main name it is.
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

// allFlagsByName is flagsByName with the flags of subcommands.
func allFlagsByName(commands ...*Command) map[string]*flag {
	return flagsByName(withSubcommands(commands...)...)
}
