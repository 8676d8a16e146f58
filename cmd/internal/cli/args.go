package cli

import (
	"cmp"
	"errors"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/nearest"
	"github.com/urfave/cli/v2"
)

var negativeNumber = regexp.MustCompile(`^-[0-9.]`)

// arrange sorts the arguments into the order that the parser needs: the verb, its
// flags, "--", and the rest. Its errors suggest what was probably meant.
//
// An argument that begins with "-" is a flag, unless it is "-" alone, looks like
// a negative number, is the value of a flag, or comes after "--".
func arrange(app *cli.App, args []string) ([]string, error) {
	out, args := []string{"parley"}, args[min(1, len(args)):]
	if len(args) > 0 && slices.Contains([]string{"-v", "-version", "--version"}, args[0]) {
		args = append([]string{"version"}, args[1:]...)
	}
	verb, err := findVerb(app, args)
	if verb != nil && pathOf(verb)[0] == "sp" {
		args = nngcatForms(args, flagsOf(find(app.Commands, "sp")))
		verb, err = findVerb(app, args) // the role may stand behind such a flag
	}
	if verb == nil {
		if err != nil {
			return nil, err
		}
		return append(out, "help"), nil
	}
	path := pathOf(verb)
	words, flags, err := scan(args, ownFlags(verb))
	if unknown, ok := errors.AsType[unknownFlag](err); ok {
		return nil, unknown.explain(verb, find(app.Commands, path[0]))
	}
	if err != nil && err != errHelp {
		return nil, err
	}
	words = words[min(len(path), len(words)):]
	if len(words) > 0 && len(verb.Subcommands) > 0 && verb.ArgsUsage == "" {
		return nil, usage("there is no \"parley %s %s\"%s", verb.Name, words[0],
			nearest.Hint(words[0], names(verb.Subcommands), "\"parley help "+verb.Name+"\" lists its verbs"))
	}
	if err == errHelp {
		return slices.Concat(out, []string{"help"}, path), nil
	}
	out = append(out, path...)
	for _, f := range flags {
		spelt, err := f.spell()
		if advice := foreignFlagAdvice(verbOf(verb), f.typed); err != nil && advice != "" && isDirectory(f.value) {
			return nil, usage("%s is a directory; %s", quote(f.value), advice) // as after "cp -r"
		}
		if err != nil {
			return nil, err
		}
		out = append(out, spelt...)
	}
	return slices.Concat(out, []string{"--"}, words), nil
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// findVerb returns the verb or subverb that args name. It returns nil, nil if they
// are empty or only ask for help.
func findVerb(app *cli.App, args []string) (*cli.Command, error) {
	words, _, err := scan(args, flagsOf(app.Commands...))
	unknown, isUnknown := errors.AsType[unknownFlag](err)
	switch {
	case len(words) > 0:
	case len(args) == 0, err == errHelp:
		return nil, nil
	case isUnknown:
		return nil, usage("%v; %s", unknown, cmp.Or(foreignFlagAdvice("", unknown.name), `"parley help" lists the verbs`))
	default:
		return nil, usage("which verb? \"parley help\" lists them")
	}
	verb, err := lookup(app.Commands, words[:1])
	if err != nil {
		return nil, err
	}
	// Verbs disagree on which letters take a value, so scan again with this one's.
	if words, _, _ = scan(args, flagsOf(verb)); len(words) > 1 {
		verb = cmp.Or(find(verb.Subcommands, words[1]), verb)
	}
	return verb, nil
}

var errHelp = errors.New("help wanted")

// unknownFlag is the error for a flag that the verb does not have.
type unknownFlag struct{ typed, name string }

func (e unknownFlag) Error() string { return "there is no flag " + quote(e.typed) }

// explain names a subverb of parent that has the flag, or a similar flag of verb.
func (e unknownFlag) explain(verb, parent *cli.Command) error {
	known := ownFlags(verb)
	for _, sibling := range parent.Subcommands {
		if ownFlags(sibling)[e.name] != nil {
			return usage("%s has no %s; %q has it", strings.Join(pathOf(verb), " "), e.typed, sibling.HelpName)
		}
	}
	if advice := foreignFlagAdvice(verbOf(verb), e.name); advice != "" {
		return usage("%s has no %s; %s", verbOf(verb), e.typed, advice)
	}
	if e.name == "join" && known["agent"] != nil {
		return usage("%s has no --join; it needs a local agent, which \"parley agent\" starts", verbOf(verb))
	}
	var long []string
	for _, name := range slices.Sorted(maps.Keys(known)) {
		if len(name) > 1 {
			long = append(long, "--"+name)
		}
	}
	return usage("%v%s", e, nearest.Hint("--"+e.name, long, `an argument that begins with "-" goes after "--"`))
}

// givenFlag is a flag on the command line.
type givenFlag struct {
	cli.Flag
	typed    string // the name or letter
	value    string
	hasValue bool
}

// spell checks the flag's value and returns the arguments for the parser.
func (g givenFlag) spell() ([]string, error) {
	long := "--" + g.Names()[0]
	if !g.hasValue {
		return []string{long}, nil
	}
	values, err := flagValues(g.Flag, g.value)
	if err != nil && len(g.typed) == 1 {
		return nil, usage("%v (-%s is short for %s)", err, g.typed, long)
	}
	if err != nil {
		return nil, usage("%v", err)
	}
	for i, v := range values {
		values[i] = long + "=" + v
	}
	return values, nil
}

// scan separates args into words and flags. With an error it returns those before
// it; errHelp comes with all of them.
func scan(args []string, known map[string]cli.Flag) (words []string, flags []givenFlag, err error) {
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
		if known[name] == nil && !hasValue && len(name) > 1 && takesValue(known[name[:1]]) && '0' <= name[1] && name[1] <= '9' {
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
			return words, flags, unknownFlag{typed, name}
		case hasValue || !takesValue(f):
		case len(args) == 0 || strings.HasPrefix(args[0], "--") && slices.Contains([]string{"NAME", "ADDRESS", "HOST:PORT", "DIRECTORY"}, placeholder(f)):
			return words, flags, usage("the flag --%s needs a value", f.Names()[0])
		default:
			value, hasValue, args = args[0], true, args[1:]
		}
		flags = append(flags, givenFlag{f, name, value, hasValue})
	}
	return words, flags, err
}

// areLetters reports whether s is several one-letter flags, of which only the last
// may take a value.
func areLetters(s string, known map[string]cli.Flag) bool {
	for i := range len(s) {
		if f := known[s[i:i+1]]; f == nil || takesValue(f) && i < len(s)-1 {
			return false
		}
	}
	return len(s) > 1
}

// asksForJSON reports whether a command line that may be invalid has --json.
func asksForJSON(args []string) bool {
	i := slices.IndexFunc(args, func(arg string) bool { return arg == "--" || arg == "--json" || arg == "-j" })
	return i >= 0 && args[i] != "--"
}
