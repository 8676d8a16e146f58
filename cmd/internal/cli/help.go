package cli

import (
	"cmp"
	"io"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/urfave/cli/v2"
)

func (p *program) helpCommand() *cli.Command {
	return &cli.Command{
		Name: "help", Aliases: []string{"h"}, Category: "Program", ArgsUsage: "[VERB]",
		Usage:              "list the verbs, or explain one",
		CustomHelpTemplate: "\n$ parley help send\n$ parley help ca issue",
		Action: p.verb("help", 0, -1, func(c *call) error {
			title, page := "parley - "+p.app.Usage, programPage(p.app)
			if c.NArg() > 0 {
				verb, err := lookup(p.app.Commands, c.Args().Slice())
				if err != nil {
					return err
				}
				title, page = verb.HelpName+" - "+verb.Usage, verbPage(verb)
			}
			_, err := io.WriteString(p.Stdout, renderHelp(title, page, p.helpWidth()))
			return err
		}),
	}
}

// helpWidth returns the width of the terminal, within what reads well.
func (p *program) helpWidth() int {
	value, _ := p.env("COLUMNS")
	columns, _ := strconv.Atoi(value)
	return min(max(cmp.Or(columns, display.Columns(p.Stdout), 80), 40), 100)
}

const helpIndent = "   "

func renderHelp(title string, page []section, width int) string {
	lines := display.Wrap(title, width)
	add := func(indent string, more ...string) {
		for _, line := range more {
			lines = append(lines, strings.TrimRight(indent+line, " "))
		}
	}
	column := termWidth(page, width/3)
	for _, s := range page {
		add("", "")
		indent := ""
		if s.title != "" {
			add("", strings.ToUpper(s.title)+":")
			indent = helpIndent
		}
		for _, paragraph := range paragraphs(s.prose) {
			if verbatim(paragraph) {
				add(indent, paragraph)
			} else {
				add(indent, display.Wrap(paragraph, width-len(indent))...)
			}
		}
		if s.prose != "" && (s.code != "" || s.entries != nil) {
			add("", "")
		}
		for _, e := range s.entries {
			if len(e.term) > column {
				add(indent, e.term)
				e.term = ""
			}
			for _, line := range display.Wrap(e.meaning, width-len(indent)-column-2) {
				add(indent, sprintf("%-*s  %s", column, e.term, line))
				e.term = ""
			}
		}
		if s.code != "" {
			add(indent, strings.Split(s.code, "\n")...)
		}
	}
	return strings.Join(lines, "\n") + "\n"
}

// termWidth returns the width of the longest term of the page that is within limit.
func termWidth(page []section, limit int) (width int) {
	for _, s := range page {
		for _, e := range s.entries {
			if len(e.term) <= limit {
				width = max(width, len(e.term))
			}
		}
	}
	return width
}
