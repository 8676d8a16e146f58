package command

import (
	"cmp"
	"slices"
	"strings"
)

const defaultHeading = "Flags"

const commonHeading = "Common flags"

func (c *Command) headingOf(f *flag) string {
	if slices.Contains(c.CommonFlags, f.name) {
		return commonHeading
	}
	return cmp.Or(f.heading, defaultHeading)
}

func (c *Command) flagSections() []Section {
	sections := []Section{{Title: commonHeading}, {Title: defaultHeading}}
	for _, title := range c.Headings {
		sections = append(sections, Section{Title: title})
	}
	for _, f := range c.visibleFlags() {
		sections = addEntry(sections, c.headingOf(f), Entry{f.synopsis(), f.meaning()})
	}
	return slices.DeleteFunc(sections, func(s Section) bool { return s.Entries == nil })
}

// placeholder returns the word in backquotes of a flag's usage, such as FILE.
func (f *flag) placeholder() string {
	if !f.takesValue() {
		return ""
	}
	_, rest, _ := strings.Cut(f.usage, "`")
	word, _, _ := strings.Cut(rest, "`")
	return cmp.Or(word, "VALUE")
}

func (f *flag) synopsis() string {
	var forms []string
	for _, name := range f.names() {
		forms = append(forms, strings.Repeat("-", min(len(name), 2))+name)
	}
	return strings.TrimSpace(strings.Join(forms, ", ") + " " + f.placeholder())
}

func (f *flag) meaning() string {
	meaning := strings.NewReplacer(" (`"+f.placeholder()+"`)", "", "`", "").Replace(f.usage)
	if v := f.defaultText; v != "" && v != "0" && v != "0s" && !strings.Contains(meaning, "(default: ") {
		meaning += " (default: " + v + ")"
	}
	return meaning
}
