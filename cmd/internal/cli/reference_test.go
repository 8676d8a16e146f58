package cli

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/socket"
	"github.com/urfave/cli/v2"
)

var update = flag.Bool("update", false, "rewrite docs/reference.md")

const (
	referencePath = "../../../docs/reference.md"
	updateCommand = "go test ./cmd/internal/cli -run TestReference -update"
)

func TestReference(t *testing.T) {
	want := reference(testProgram().app)
	if *update {
		if err := os.WriteFile(referencePath, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(referencePath)
	if err != nil {
		t.Fatal(err)
	}
	if strings.ReplaceAll(string(got), "\r\n", "\n") != want {
		t.Errorf("docs/reference.md does not match the flags; run: %s", updateCommand)
	}
}

// flagUse is a flag and the verbs that have it with the same meaning.
type flagUse struct {
	flag  cli.Flag
	verbs []string
}

func sameFlag(a, b cli.Flag) bool {
	return flagSynopsis(a) == flagSynopsis(b) && flagMeaning(a) == flagMeaning(b)
}

// flagUses lists each distinct flag of verbs once.
func flagUses(verbs []*cli.Command) (uses []flagUse) {
	for _, c := range verbs {
		for _, f := range c.VisibleFlags() {
			i := slices.IndexFunc(uses, func(u flagUse) bool { return sameFlag(u.flag, f) })
			if i < 0 {
				i, uses = len(uses), append(uses, flagUse{flag: f})
			}
			uses[i].verbs = append(uses[i].verbs, c.Name)
		}
	}
	return uses
}

// flagSet is a letter that stands for shared flags in the table of verbs.
type flagSet struct {
	letter string
	flags  []cli.Flag
}

type markdown struct{ strings.Builder }

func (m *markdown) row(cells ...string) {
	for _, c := range cells {
		if !strings.HasPrefix(c, "`") {
			c = strings.NewReplacer("*", `\*`, "<", `\<`).Replace(c)
		}
		m.WriteString("| " + strings.ReplaceAll(c, "|", `\|`) + " ")
	}
	m.WriteString("|\n")
}

func (m *markdown) header(cells ...string) {
	m.WriteString("\n")
	m.row(cells...)
	m.WriteString(strings.Repeat("| --- ", len(cells)) + "|\n")
}

func (m *markdown) flag(owner, verb string, f cli.Flag) {
	variable, key := "", ""
	if name := f.Names()[0]; configurable(verb, name) {
		variable = inCode(envName(verb, name))
		if name != "config" {
			key = inCode(configKey(verb, name))
		}
	}
	m.row(owner, inCode(flagSynopsis(f)), flagMeaning(f), variable, key)
}

func inCode(s string) string { return "`" + s + "`" }

// reference renders docs/reference.md.
func reference(app *cli.App) string {
	sets := []flagSet{
		{"A", agentAddressFlags()[len(configFlags()):]}, {"B", bodyFlags()}, {"C", configFlags()}, {"G", gossipFlags()},
		{"J", joinFlags()[:len(joinFlags())-len(gossipFlags())]}, {"O", append(onceFlags(), waitFlag(), timeoutFlag(), jsonFlag())},
	}
	var m markdown
	fmt.Fprintf(&m, "# Reference\n\nGenerated from the flags by `%s`.\n`parley help VERB` and `parley man` add descriptions and examples.\n", updateCommand)
	m.WriteString("\n## Verbs\n\nA capital letter stands for a whole set of [shared flags](#shared-flags).\n")
	m.header("Verb", "Purpose", "Shared flags")
	for _, c := range withSubverbs(app.Commands...) {
		m.row(inCode(strings.TrimSpace(strings.Join(pathOf(c), " ")+" "+c.ArgsUsage)), c.Usage, sharedFlags(c, sets))
	}
	m.WriteString("\n## Shared flags\n\nVERB stands for the name of the verb, as in `PARLEY_SEND_TOPIC` and `send.topic`.\n")
	m.header("Set", "Flag", "Meaning", "Variable", "Key")
	var shared []cli.Flag
	for _, set := range sets {
		for _, f := range set.flags {
			m.flag(set.letter, "VERB", f)
			shared = append(shared, f)
		}
	}
	m.WriteString("\n## Flags by verb\n")
	m.header("Verb", "Flag", "Meaning", "Variable", "Key")
	for _, c := range app.Commands {
		for _, use := range flagUses(withSubverbs(c)) {
			owner := c.Name
			if subverbs := slices.DeleteFunc(use.verbs, c.HasName); len(subverbs) < len(c.Subcommands) {
				owner += " " + strings.Join(subverbs, ", ")
			}
			if !hasFlag(shared, use.flag) {
				m.flag(owner, c.Name, use.flag)
			}
		}
	}
	for _, s := range generalSections() {
		fmt.Fprintf(&m, "\n## %s\n", s.title)
		if s.prose != "" {
			fmt.Fprintf(&m, "\n%s\n", s.prose)
		}
		if s.code != "" {
			fmt.Fprintf(&m, "\n```toml\n%s\n```\n", s.code)
		}
		if s.entries != nil {
			m.header("", "Meaning")
		}
		for _, e := range s.entries {
			m.row(inCode(e.term), e.meaning)
		}
	}
	return strings.ReplaceAll(m.String(), socket.Dir(), "the runtime directory")
}

func hasFlag(flags []cli.Flag, f cli.Flag) bool {
	return slices.ContainsFunc(flags, func(g cli.Flag) bool { return f.Names()[0] == g.Names()[0] && sameFlag(f, g) })
}

// sharedFlags names the whole sets that c has, and then its other shared flags.
func sharedFlags(c *cli.Command, sets []flagSet) string {
	var whole, single []string
	for _, set := range sets {
		var has []string
		for _, f := range set.flags {
			if hasFlag(c.VisibleFlags(), f) {
				has = append(has, inCode("--"+f.Names()[0]))
			}
		}
		if len(has) == len(set.flags) {
			whole = append(whole, set.letter)
		} else {
			single = append(single, has...)
		}
	}
	return strings.Join(append(whole, single...), " ")
}
