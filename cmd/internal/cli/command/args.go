package command

import (
	"cmp"
	"errors"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/internal/text/suggest"
)

var negativeNumber = regexp.MustCompile(`^-[0-9.]`)

// arrange reorders the arguments for the parser: the command, its flags, "--", and the positional arguments. Its
// errors suggest what the user probably meant.
//
// An argument that begins with "-" is a flag, unless it is "-" alone, looks like
// a negative number, is the value of a flag, or comes after "--".
func (p *Program) arrange(args []string) ([]string, error) {
	out, args := []string{"parley"}, args[min(1, len(args)):]
	if len(args) > 0 && slices.Contains([]string{"-v", "-version", "--version"}, args[0]) {
		args = append([]string{"version"}, args[1:]...)
	}
	args = p.unfold(args)
	c, err := p.findCommand(args)
	if c != nil && c.top().Rewrite != nil {
		takesValue := make(map[string]bool)
		for name, f := range allFlagsByName(c.top()) {
			takesValue[name] = f.takesValue()
		}
		args = c.top().Rewrite(args, takesValue)
		c, err = p.findCommand(args) // the subcommand may come after a rewritten flag
	}
	if err != nil {
		return nil, err
	}
	if c == nil {
		return append(out, "help"), nil
	}
	path := c.words()
	words, flags, err := scan(args, flagsByName(c))
	if unknown, ok := errors.AsType[unknownFlag](err); ok {
		return nil, p.explainUnknown(unknown, c)
	}
	if err != nil && err != errHelp {
		return nil, err
	}
	words = words[min(len(path), len(words)):]
	if len(words) > 0 && len(c.Subcommands) > 0 && c.Args == "" {
		return nil, Usage(`unknown command "parley %s %s"%s`, c.Name, words[0],
			commandHint(words[0], c.Subcommands, c.folded, "\"parley help "+c.Name+"\" lists its commands"))
	}
	if err == errHelp {
		return slices.Concat(out, []string{"help"}, path), nil
	}
	out = append(out, path...)
	for _, f := range flags {
		spelt, err := f.spell()
		if advice := p.foreignFlag(c.top().Name, f.typed); err != nil && advice != "" && isDirectory(f.value) {
			return nil, Usage("%q is a directory; %s", f.value, advice) // for example, "cp -r DIRECTORY"
		}
		if err != nil {
			return nil, err
		}
		out = append(out, spelt...)
	}
	return slices.Concat(out, []string{"--"}, words), nil
}

// unfold replaces a subcommand alias such as "sp survey" with the top-level command's name (see Command.Folded).
func (p *Program) unfold(args []string) []string {
	known := allFlagsByName(p.Commands...)
	var at []int // indexes of the first two words
	for i := 0; i < len(args) && len(at) < 2; i++ {
		if words, _, _ := scan(args[:i+1], known); len(words) == len(at) {
			continue
		}
		at = append(at, i)
		outer := find(p.Commands, args[at[0]])
		if outer == nil || len(outer.Folded) == 0 {
			return args
		}
		known = allFlagsByName(outer)
		if inner := outer.folded[args[i]]; inner != nil && len(at) == 2 {
			return slices.Concat(args[:at[0]], []string{inner.Name}, args[at[0]+1:i], args[i+1:])
		}
	}
	return args
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// findCommand returns the command or subcommand that args name. It returns nil, nil if they
// are empty or only ask for help.
func (p *Program) findCommand(args []string) (*Command, error) {
	words, flags, err := scan(args, allFlagsByName(p.Commands...))
	unknown, isUnknown := errors.AsType[unknownFlag](err)
	switch {
	case len(words) > 0:
	case len(args) == 0, err == errHelp:
		return nil, nil
	case isUnknown && unknown.meansJSON():
		return nil, Usage("%v%s", unknown, suggest.Offer("--json", `"parley help" lists the commands`))
	case isUnknown:
		return nil, Usage("%v; %s", unknown, cmp.Or(p.foreignFlag("", unknown.name), `"parley help" lists the commands`))
	case p.areDaemonFlags(flags):
		// Do not echo the values, which may be secrets.
		return nil, Usage(`missing command; to run a node, put these flags after "parley %s"`, p.Daemon)
	default:
		return nil, Usage(`missing command; "parley help" lists the commands`)
	}
	c, err := p.lookup(words[:1])
	if err != nil {
		return nil, err
	}
	// A letter may take a value in one command but not in another, so scan again with only this command's flags.
	words, _, _ = scan(args, allFlagsByName(c))
	if len(words) > 1 {
		c = cmp.Or(find(c.Subcommands, words[1]), c)
	}
	return c, nil
}

func (p *Program) areDaemonFlags(flags []givenFlag) bool {
	daemon := find(p.Commands, p.Daemon)
	return daemon != nil && len(flags) > 0 && !slices.ContainsFunc(flags, func(f givenFlag) bool { return !daemon.HasFlag(f.typed) })
}

var errHelp = errors.New("help wanted")

type unknownFlag struct {
	typed, name string
	value       string // after "=", or else the next argument; it may be a secret
}

func (e unknownFlag) Error() string { return "unknown flag " + strconv.Quote(e.typed) }

func (p *Program) explainUnknown(e unknownFlag, c *Command) error {
	known, top := flagsByName(c), c.top()
	seeHelp := "see " + strconv.Quote("parley help "+c.Path())
	if e.meansJSON() && c.HasFlag("json") {
		return Usage("%v%s", e, suggest.Offer("--json", seeHelp))
	}
	advice := p.foreignFlag(top.Name, e.name)
	for _, sibling := range top.Subcommands {
		if f := flagsByName(sibling)[e.name]; f != nil && !f.dangerous && !sibling.Dangerous {
			return Usage("%s has no %s; %s", c.Path(), e.typed, cmp.Or(advice, strconv.Quote(sibling.fullName())+" accepts it"))
		}
	}
	if advice != "" {
		return Usage("%s has no %s; %s", top.Name, e.typed, advice)
	}
	if e.name == "join" && known["agent"] != nil {
		return Usage(`%s has no --join; it needs a local agent, so start one with "parley agent"`, top.Name)
	}
	otherwise := `put an argument that begins with "-" after "--"`
	if strings.HasPrefix(e.typed, "--") { // more likely a flag than an argument
		otherwise = seeHelp
	}
	return Usage("%v%s", e, suggest.Offer(similarFlag("--", e.name, known), otherwise))
}

type givenFlag struct {
	*flag
	typed    string // the name or letter
	value    string
	hasValue bool
}

// spell validates the flag's value, and returns the flag in the form that the parser expects.
func (g givenFlag) spell() ([]string, error) {
	long := "--" + g.name
	if !g.hasValue {
		return []string{long}, nil
	}
	values, err := g.check(g.value)
	if err != nil && len(g.typed) == 1 {
		return nil, Usage("%v (-%s is short for %s)", err, g.typed, long)
	}
	if err != nil {
		return nil, Usage("%v", err)
	}
	for i, v := range values {
		if err := g.checkNotSecret(v); err != nil {
			return nil, err
		}
		values[i] = long + "=" + v
	}
	return values, nil
}

// scan splits args into positional words and flags. On an error it returns what it has parsed so far. After --help it
// continues, and returns errHelp.
func scan(args []string, known map[string]*flag) (words []string, flags []givenFlag, err error) {
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		if arg == "--" {
			return append(words, args...), flags, err
		}
		if arg == "-" || !strings.HasPrefix(arg, "-") || negativeNumber.MatchString(arg) && known[arg[1:]] == nil {
			words = append(words, arg)
			continue
		}
		name, value, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if known[name] == nil && !hasValue && len(name) > 1 && known[name[:1]].takesValue() && '0' <= name[1] && name[1] <= '9' {
			name, value, hasValue = name[:1], name[1:], true // -c3 is -c 3
		}
		f := known[name]
		switch {
		case name == "help" || name == "h":
			err = errHelp
			continue
		case f == nil && areLetters(arg[1:], known):
			args = append([]string{arg[:2], "-" + arg[2:]}, args...) // -ja is -j -a
			continue
		case f == nil:
			typed, _, _ := strings.Cut(arg, "=") // the value may be a secret
			if !hasValue && len(args) > 0 {
				value = args[0]
			}
			return words, flags, unknownFlag{typed, name, value}
		case hasValue || !f.takesValue():
		case len(args) == 0 || strings.HasPrefix(args[0], "--") && slices.Contains([]string{"NAME", "ADDRESS", "HOST:PORT", "DIRECTORY"}, f.placeholder()):
			return words, flags, Usage("the flag --%s requires a value", f.name)
		default:
			value, hasValue, args = args[0], true, args[1:]
		}
		flags = append(flags, givenFlag{f, name, value, hasValue})
	}
	return words, flags, err
}

// areLetters reports whether s is several one-letter flags, of which only the last
// may take a value.
func areLetters(s string, known map[string]*flag) bool {
	for i := range len(s) {
		if f := known[s[i:i+1]]; f == nil || f.takesValue() && i < len(s)-1 {
			return false
		}
	}
	return len(s) > 1
}

// asksForJSON reports whether args contain --json. It works on command lines that fail to parse.
func asksForJSON(args []string) bool {
	i := slices.IndexFunc(args, func(arg string) bool { return arg == "--" || arg == "--json" || arg == "-j" })
	return i >= 0 && args[i] != "--"
}
