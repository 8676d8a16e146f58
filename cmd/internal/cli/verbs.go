package cli

import (
	"cmp"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/internal/nearest"
	"github.com/urfave/cli/v2"
)

// lookup returns the verb at path, such as "ca", "issue".
func lookup(verbs []*cli.Command, path []string) (verb *cli.Command, err error) {
	for i, word := range path {
		if verb = find(verbs, word); verb != nil {
			verbs = verb.Subcommands
			continue
		}
		if ours := foreignVerbs[word]; ours != "" && i == 0 {
			return nil, usage("there is no verb %s; the closest is \"parley %s\"", quote(word), ours)
		}
		help := strings.Join(append([]string{"parley help"}, path[:i]...), " ")
		return nil, usage("there is no verb %s%s", quote(word), nearest.Hint(word, names(verbs), quote(help)+" lists them"))
	}
	return verb, nil
}

func find(verbs []*cli.Command, word string) *cli.Command {
	i := slices.IndexFunc(verbs, func(c *cli.Command) bool { return c.HasName(word) })
	if i < 0 {
		return nil
	}
	return verbs[i]
}

func names(verbs []*cli.Command) (all []string) {
	for _, c := range verbs {
		all = append(all, c.Name)
	}
	return all
}

// withSubverbs returns each verb, followed by its subverbs.
func withSubverbs(verbs ...*cli.Command) (all []*cli.Command) {
	for _, c := range verbs {
		all = append(append(all, c), c.Subcommands...)
	}
	return all
}

// pathOf returns the words that name c, such as "ca", "issue".
func pathOf(c *cli.Command) []string { return strings.Fields(c.HelpName)[1:] }

// verbOf returns the name of the top-level verb that c belongs to.
func verbOf(c *cli.Command) string { return pathOf(c)[0] }

// flagsOf returns the flags of verbs and their subverbs under all of their names.
func flagsOf(verbs ...*cli.Command) map[string]cli.Flag { return ownFlags(withSubverbs(verbs...)...) }

// ownFlags is flagsOf without subverbs. Of two flags with one name it prefers the
// one that takes a value, and then the one whose main name it is.
func ownFlags(verbs ...*cli.Command) map[string]cli.Flag {
	known := make(map[string]cli.Flag)
	for _, c := range verbs {
		for _, f := range c.Flags {
			for i, name := range f.Names() {
				if known[name] == nil || takesValue(f) && (i == 0 || !takesValue(known[name])) {
					known[name] = f
				}
			}
		}
	}
	return known
}

// argumentFlags names, for verbs without arguments, the flag that a stray argument
// was probably meant for.
var argumentFlags = map[string]string{
	"agent": "name", "members": "name", "listen": "topic", "info": "agent", "leave": "agent", "events": "agent",
	"keygen": "out", "ca init": "cluster", "outbox ls": "node",
}

// checkArgs checks the number of arguments. A negative most means no limit.
func checkArgs(c *cli.Context, least, most int) error {
	verb, wanted := strings.Join(pathOf(c.Command), " "), cmp.Or(c.Command.ArgsUsage, "no arguments")
	hint := sprintf("\"parley help %s\" has examples", verb)
	if c.NArg() < least {
		return usage("%s needs %s; %s", verb, wanted, hint)
	}
	if most < 0 || c.NArg() <= most {
		return nil
	}
	extra := c.Args().Get(most)
	switch _, isSwitch := parseSwitch(extra); {
	case strings.Contains(wanted, "BODY"):
		hint = "a body of several words goes in quotes"
	case isSwitch && len(extra) > 1:
		hint = "a switch is written --FLAG or --FLAG=false"
	case strings.Contains(extra, ":") && ownFlags(c.Command)["join"] != nil && cluster.CheckSeed(extra) == nil:
		hint = sprintf("did you mean --join %s?", extra)
	case argumentFlags[verb] != "":
		hint = sprintf("did you mean --%s %s?", argumentFlags[verb], display.Word(extra))
	}
	return usage("%s takes %s, and %s is one too many; %s", verb, wanted, quote(extra), hint)
}
