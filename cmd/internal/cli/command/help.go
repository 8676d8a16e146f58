package command

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/internal/text/display"
)

func HelpCommand() *Command {
	return &Command{
		Name: "help", Aliases: []string{"h"}, Category: "Program", Args: "[COMMAND]", MaxArgs: Many,
		Summary: "list the commands, or explain one",
		Description: `Instead of a command, you can pass a topic: "all" lists every command, "exit-codes" explains
the exit codes, and "config" explains the configuration file and environment variables.`,
		Examples: "$ parley help send\n$ parley help ca issue\n$ parley help exit-codes",
		Options:  New[helpOptions],
	}
}

type helpOptions struct{}

func (*helpOptions) Flags(f *Flags) {
	f.CompleteArgs(func(ctx context.Context, c *Invocation) []string {
		words := completeCommands(ctx, c)
		if len(c.Args) == 0 {
			for _, t := range c.program.topics() {
				words = append(words, t.Name)
			}
		}
		return words
	})
}

func (*helpOptions) Run(_ context.Context, c *Invocation) error {
	title, page := "parley - "+c.program.Summary, c.program.overview()
	if topic := c.program.topic(c.Arg(0)); topic != nil {
		title, page = "parley help "+topic.Name+" - "+topic.Summary, topic.Sections
	} else if len(c.Args) > 0 {
		command, err := c.program.lookup(c.Args)
		if err != nil {
			return err
		}
		title, page = command.fullName()+" - "+command.Summary, command.page()
	}
	return c.Print(renderHelp(title, page, c.helpWidth()))
}

func (c *Console) helpWidth() int {
	columns, _ := strconv.Atoi(c.Getenv("COLUMNS"))
	return min(max(cmp.Or(columns, terminal.Columns(c.Stdout), 80), 40), 100)
}

const helpIndent = "   "

func renderHelp(title string, page []Section, width int) string {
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
		if s.Title != "" {
			add("", strings.ToUpper(s.Title)+":")
			indent = helpIndent
		}
		for _, paragraph := range paragraphs(s.Prose) {
			if verbatim(paragraph) {
				add(indent, paragraph)
			} else {
				add(indent, display.Wrap(paragraph, width-len(indent))...)
			}
		}
		if s.Prose != "" && (s.Code != "" || s.Entries != nil) {
			add("", "")
		}
		for _, e := range s.Entries {
			if len(e.Term) > column {
				add(indent, e.Term)
				e.Term = ""
			}
			for _, line := range display.Wrap(e.Meaning, width-len(indent)-column-2) {
				add(indent, fmt.Sprintf("%-*s  %s", column, e.Term, line))
				e.Term = ""
			}
		}
		if s.Code != "" {
			add(indent, strings.Split(s.Code, "\n")...)
		}
	}
	return strings.Join(lines, "\n") + "\n"
}

func termWidth(page []Section, limit int) (width int) {
	for _, s := range page {
		for _, e := range s.Entries {
			if len(e.Term) <= limit {
				width = max(width, len(e.Term))
			}
		}
	}
	return width
}
