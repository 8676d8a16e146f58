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

type Entry struct{ Term, Meaning string }

func addEntry(sections []Section, title string, e Entry) []Section {
	i := slices.IndexFunc(sections, func(s Section) bool { return s.Title == title })
	if i < 0 {
		return append(sections, Section{Title: title, Entries: []Entry{e}})
	}
	sections[i].Entries = append(sections[i].Entries, e)
	return sections
}

// paragraphs splits prose into paragraphs, each joined into one line. Empty and indented lines stay separate, and a
// list item starts a new paragraph.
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

// A Topic is a help page that is not about a single command.
type Topic struct {
	Name, Summary string
	Sections      []Section
}

func (p *Program) topics() []Topic {
	return append([]Topic{{"all", "all commands with their summaries", p.page()}}, p.Topics...)
}

func (p *Program) topic(name string) *Topic {
	for _, t := range p.topics() {
		if t.Name == name {
			return &t
		}
	}
	return nil
}

var programUsage = Section{Title: "Usage", Code: "parley COMMAND [flags] [arguments]"}

func (p *Program) overview() []Section {
	common := Section{Title: "Common commands"}
	for _, name := range p.Common {
		common.Entries = append(common.Entries, Entry{name, find(p.Commands, name).Summary})
	}
	others := Section{Title: "Other commands"}
	for _, category := range p.categories() {
		var names []string
		for _, e := range category.Entries {
			if !slices.Contains(p.Common, e.Term) {
				names = append(names, e.Term)
			}
		}
		if names != nil {
			others.Entries = append(others.Entries, Entry{category.Title + ":", strings.Join(names, ", ")})
		}
	}
	var topics []string
	for _, t := range p.topics() {
		topics = append(topics, t.Name)
	}
	more := Section{Prose: `See "parley help COMMAND". Other help topics: ` + strings.Join(topics, ", ") + "."}
	return []Section{programUsage, common, others, {Title: "Examples", Code: p.Examples}, more}
}

func (p *Program) page() []Section {
	intro := []Section{programUsage, {Prose: p.Description}, {Title: "Examples", Code: p.Examples}}
	return slices.Concat(intro, p.categories(), p.generalSections())
}

func (p *Program) categories() (sections []Section) {
	for _, c := range p.Commands {
		sections = addEntry(sections, c.Category, Entry{c.Name, c.Summary})
	}
	return sections
}

func (p *Program) generalSections() (sections []Section) {
	for _, t := range p.Topics {
		sections = append(sections, t.Sections...)
	}
	return sections
}

func (c *Command) page() []Section {
	page := []Section{{Title: "Usage", Code: c.synopsis()}}
	flags := c.flagSections()
	if len(c.CommonFlags) > 0 {
		page, flags = append(page, flags[0]), flags[1:]
	}
	if c.Description != "" {
		page = append(page, Section{Prose: c.Description})
	}
	for _, sub := range c.Subcommands {
		page = addEntry(page, "Commands", Entry{sub.Name, sub.Summary})
	}
	for _, f := range c.Folded {
		page = addEntry(page, "Commands", Entry{f.Name, c.foldSummary(f)})
	}
	if examples := strings.TrimSpace(c.Examples); examples != "" {
		page = append(page, Section{Title: "Examples", Code: examples})
	}
	page = append(page, flags...)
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
	return c.folded[f.Name].Summary + `; same as "parley ` + f.Command + `"`
}

func (c *Command) synopsis() string {
	s := c.fullName()
	if len(c.Subcommands) > 0 {
		s += " COMMAND"
	}
	if len(c.flags) > 0 {
		s += " [flags]"
	}
	return strings.TrimSpace(s + " " + c.Args)
}
