package command

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// flagUse is a flag and the commands that have it with the same meaning.
type flagUse struct {
	flag     *flag
	commands []string
}

func sameFlag(a, b *flag) bool {
	return a.synopsis() == b.synopsis() && a.meaning() == b.meaning()
}

// flagUses lists each distinct flag of commands once.
func flagUses(commands []*Command) (uses []flagUse) {
	for _, c := range commands {
		for _, f := range c.visibleFlags() {
			i := slices.IndexFunc(uses, func(u flagUse) bool { return sameFlag(u.flag, f) })
			if i < 0 {
				i, uses = len(uses), append(uses, flagUse{flag: f})
			}
			uses[i].commands = append(uses[i].commands, c.Name)
		}
	}
	return uses
}

// letteredSet is a letter that stands for shared flags in the table of commands.
type letteredSet struct {
	letter string
	flags  []*flag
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

func (m *markdown) flag(owner, table string, f *flag) {
	variable, key := "", ""
	if !f.commandLineOnly {
		variable = inCode(f.variable(table))
		if f.name != configFlag {
			key = inCode(f.key(table))
		}
	}
	m.row(owner, inCode(f.synopsis()), f.meaning(), variable, key)
}

func inCode(s string) string { return "`" + s + "`" }

// Reference renders docs/reference.md, which names updateCommand as its source.
//
// Shared flags are listed once. shared maps a capital letter to the names of a set of them,
// and the command called model has them all.
func (p *Program) Reference(updateCommand, model string, shared map[string][]string) string {
	p.prepare()
	known := flagsByName(find(p.Commands, model))
	var sets []letteredSet
	for _, letter := range slices.Sorted(maps.Keys(shared)) {
		set := letteredSet{letter: letter}
		for _, name := range shared[letter] {
			set.flags = append(set.flags, known[name])
		}
		sets = append(sets, set)
	}
	var m markdown
	fmt.Fprintf(&m, "# Reference\n\nGenerated from the flags by `%s`.\n`parley help VERB` and `parley man` add descriptions and examples.\n", updateCommand)
	m.WriteString("\n## Verbs\n\nA capital letter stands for a whole set of [shared flags](#shared-flags).\n")
	m.header("Verb", "Purpose", "Shared flags")
	for _, c := range withSubcommands(p.Commands...) {
		m.row(inCode(strings.TrimSpace(c.Path()+" "+c.Args)), c.Summary, sharedFlags(c, sets))
		for _, f := range c.Folded {
			m.row(inCode(c.Name+" "+f.Name), c.foldSummary(f), "")
		}
	}
	m.WriteString("\n## Shared flags\n\nVERB stands for the name of the verb, as in `PARLEY_SEND_TOPIC` and `send.topic`.\n")
	m.header("Set", "Flag", "Meaning", "Variable", "Key")
	var listed []*flag
	for _, set := range sets {
		for _, f := range set.flags {
			m.flag(set.letter, "VERB", f)
			listed = append(listed, f)
		}
	}
	m.WriteString("\n## Flags by verb\n")
	m.header("Verb", "Flag", "Meaning", "Variable", "Key")
	for _, c := range p.Commands {
		for _, use := range flagUses(withSubcommands(c)) {
			owner := c.Name
			if subcommands := slices.DeleteFunc(use.commands, c.hasName); len(subcommands) < len(c.Subcommands) {
				owner += " " + strings.Join(subcommands, ", ")
			}
			if !hasFlag(listed, use.flag) {
				m.flag(owner, c.table(), use.flag)
			}
		}
	}
	for _, s := range p.General {
		fmt.Fprintf(&m, "\n## %s\n", s.Title)
		if s.Prose != "" {
			fmt.Fprintf(&m, "\n%s\n", s.Prose)
		}
		if s.Code != "" {
			fmt.Fprintf(&m, "\n```toml\n%s\n```\n", s.Code)
		}
		if s.Entries != nil {
			m.header("", "Meaning")
		}
		for _, e := range s.Entries {
			m.row(inCode(e.Term), e.Meaning)
		}
	}
	return m.String()
}

func hasFlag(flags []*flag, f *flag) bool {
	return slices.ContainsFunc(flags, func(g *flag) bool { return sameFlag(f, g) })
}

// sharedFlags names the whole sets that c has, and then its other shared flags.
func sharedFlags(c *Command, sets []letteredSet) string {
	var whole, single []string
	for _, set := range sets {
		var has []string
		for _, f := range set.flags {
			if hasFlag(c.visibleFlags(), f) {
				has = append(has, inCode("--"+f.name))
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
