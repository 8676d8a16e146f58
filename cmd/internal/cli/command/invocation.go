package command

// An Invocation is one run of a command.
type Invocation struct {
	*Console
	Command *Command
	Args    []string

	// Word is the unfinished word under the cursor, for a [Completer].
	Word string

	ConfigPath string
	ConfigErr  error // why the file was not read; only with Command.IgnoresBadConfig

	// Selected is the context in use. Its Name is empty if there is none.
	Selected Context

	program  *Program
	typed    assignments // flags from the command line
	file     configFile  // kept, because a pipe can be read only once
	settings map[string]Setting
}

func (c *Invocation) Arg(i int) string {
	if i < len(c.Args) {
		return c.Args[i]
	}
	return ""
}

// Setting is the value of a flag as text, and its source.
type Setting struct {
	Values   []string // one, unless the flag is a list
	From     Source
	IsSwitch bool // the flag needs no value
}

// Settings returns all flags of the command by name, for code that handles them generically. To read a single flag,
// use its field.
func (c *Invocation) Settings() map[string]Setting { return c.settings }
