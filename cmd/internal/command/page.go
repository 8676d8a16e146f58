package command

import (
	"slices"
	"strings"
)

// Section is a part of a help page. It is rendered for a terminal, as a manual page and as Markdown.
type Section struct {
	Title   string
	Prose   string  // paragraphs to wrap; indented lines stay as they are
	Entries []Entry // a table of two columns
	Code    string  // lines that are never wrapped
}

// Entry is a row of a section's table.
type Entry struct{ Term, Meaning string }

// addEntry appends e to the section of that title, which it adds if necessary.
func addEntry(sections []Section, title string, e Entry) []Section {
	i := slices.IndexFunc(sections, func(s Section) bool { return s.Title == title })
	if i < 0 {
		return append(sections, Section{Title: title, Entries: []Entry{e}})
	}
	sections[i].Entries = append(sections[i].Entries, e)
	return sections
}

// paragraphs joins the lines of each paragraph of prose. An empty line, an
// indented line and the item of a list each begin a new element.
func paragraphs(prose string) (all []string) {
	open := false
	for line := range strings.Lines(prose) {
		line = strings.TrimRight(line, "\n")
		if open && !verbatim(line) && !strings.HasPrefix(line, "- ") {
			all[len(all)-1] += " " + line
		} else {
			all = append(all, line)
		}
		open = !verbatim(line)
	}
	return all
}

func verbatim(line string) bool { return line == "" || line[0] == ' ' || line[0] == '\t' }

// page returns the help of the whole program.
func (p *Program) page() []Section {
	page := slices.Clone(p.Intro)
	for _, c := range p.Commands {
		page = addEntry(page, c.Category, Entry{c.Name, c.Summary})
	}
	return append(page, p.General...)
}

// page returns the help of one command.
func (c *Command) page() []Section {
	page := []Section{{Title: "Usage", Code: c.synopsis()}}
	if c.Description != "" {
		page = append(page, Section{Prose: c.Description})
	}
	for _, sub := range c.Subcommands {
		page = addEntry(page, "Verbs", Entry{sub.Name, sub.Summary})
	}
	for _, f := range c.Folded {
		page = addEntry(page, "Verbs", Entry{f.Name, c.foldSummary(f)})
	}
	if examples := strings.TrimSpace(c.Examples); examples != "" {
		page = append(page, Section{Title: "Examples", Code: examples})
	}
	page = append(page, c.flagSections()...)
	var variables []string
	for _, f := range c.visibleFlags() {
		if !f.commandLineOnly {
			variables = append(variables, f.variable(c.table()))
		}
	}
	if len(variables) > 0 {
		slices.Sort(variables)
		page = append(page, Section{Title: "Environment", Prose: strings.Join(variables, ", ")})
	}
	return page
}

func (c *Command) foldSummary(f Fold) string {
	return c.folded[f.Name].Summary + `; the same as "parley ` + f.Verb + `"`
}

func (c *Command) synopsis() string {
	s := c.fullName()
	if len(c.Subcommands) > 0 {
		s += " VERB"
	}
	if len(c.flags) > 0 {
		s += " [flags]"
	}
	return strings.TrimSpace(s + " " + c.Args)
}
