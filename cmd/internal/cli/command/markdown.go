package command

import (
	"fmt"
	"regexp"
	"strings"
)

// markdown builds a Markdown page. Each block ends with an empty line.
type markdown struct{ strings.Builder }

func (m *markdown) prose(text string) {
	var block []string
	endBlock := func() {
		if block != nil {
			m.code("text", strings.Join(block, "\n"))
		}
		block = nil
	}
	for _, paragraph := range paragraphs(text) {
		if paragraph != "" && verbatim(paragraph) {
			block = append(block, strings.TrimPrefix(strings.TrimPrefix(paragraph, "  "), " "))
			continue
		}
		endBlock()
		if paragraph != "" {
			m.WriteString(inline(paragraph) + "\n\n")
		}
	}
	endBlock()
}

func (m *markdown) code(language, text string) { fmt.Fprintf(m, "```%s\n%s\n```\n\n", language, text) }

func (m *markdown) header(cells ...string) {
	m.row(cells...)
	m.WriteString(strings.Repeat("| --- ", len(cells)) + "|\n")
}

func (m *markdown) row(cells ...string) {
	for _, c := range cells {
		m.WriteString("| " + strings.ReplaceAll(c, "|", `\|`) + " ")
	}
	m.WriteString("|\n")
}

// typed matches text to format as code: a quoted command, a flag, a variable, a group, a TOML table or a URL.
var typed = regexp.MustCompile(`"parley\b[^"]*"|--[a-z][a-z0-9-]*|PARLEY_[A-Z_]+|\B@[\w=]+|\[\[[a-z-]*handler\]\]|[a-z+]+://[\w./:]*[\w/]`)

var escapeMarkdown = strings.NewReplacer("*", `\*`, "<", `\<`, "$", `\$`, "~", `\~`).Replace

func inline(text string) string {
	var b strings.Builder
	done := 0
	for _, at := range typed.FindAllStringIndex(text, -1) {
		b.WriteString(escapeMarkdown(text[done:at[0]]))
		b.WriteString(inCode(strings.Trim(text[at[0]:at[1]], `"`)))
		done = at[1]
	}
	return b.String() + escapeMarkdown(text[done:])
}

func inCode(s string) string { return "`" + s + "`" }

func anchor(heading string) string { return strings.ReplaceAll(strings.ToLower(heading), " ", "-") }
