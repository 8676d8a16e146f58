package command

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"unicode"

	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
)

func ManCommand(version, date string) *Command {
	return &Command{
		Name: "man", Category: "Program", Args: "[COMMAND]", MaxArgs: Many,
		Summary: "show the manual page of the program, or of one command",
		Description: `On a terminal, opens the page in man(1). Otherwise, prints its roff source, which you can
save as parley.1 in a directory such as /usr/local/share/man/man1.`,
		Examples: "$ parley man send\n$ parley man > parley.1",
		Options:  func() Options { return &manOptions{version: version, date: date} },
	}
}

type manOptions struct{ version, date string }

func (*manOptions) Flags(f *Flags) { f.CompleteArgs(completeCommands) }

func (o *manOptions) Run(ctx context.Context, c *Invocation) error {
	name, summary, page, commands := "parley", c.program.Summary, c.program.page(), c.program.Commands
	if len(c.Args) > 0 {
		command, err := c.program.lookup(c.Args)
		if err != nil {
			return err
		}
		name, summary = strings.ReplaceAll(command.fullName(), " ", "-"), command.Summary
		page, commands = command.page(), command.Subcommands
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, ".TH %s 1 %q %q\n.nh\n.ad l\n", strings.ToUpper(name), o.date, "parley "+o.version)
	fmt.Fprintf(&b, ".SH NAME\n%s\n", roff(name+" - "+summary))
	writeRoff(&b, ".SH", page)
	for _, command := range withSubcommands(commands...) {
		fmt.Fprintf(&b, ".SH %s\n%s\n", strings.ToUpper(command.fullName()), roff(command.Summary))
		writeRoff(&b, ".SS", command.page())
	}
	if !terminal.IsTerminal(c.Stdout) {
		_, err := b.WriteTo(c.Stdout)
		return err
	}
	if err := c.openManual(ctx, name, b.Bytes()); err != nil {
		return Usage(`cannot show the manual: %v; "parley help all" has the same text`, err)
	}
	return nil
}

// openManual runs man(1) on a temporary file, since not every man reads standard input.
func (c *Invocation) openManual(ctx context.Context, name string, page []byte) error {
	dir, err := os.MkdirTemp("", "man")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, name+".1")
	if err := os.WriteFile(path, page, 0o600); err != nil {
		return err
	}
	viewer := exec.CommandContext(ctx, "man", path)
	viewer.Stdin, viewer.Stdout, viewer.Stderr = c.Stdin, c.Stdout, c.Stderr
	// Catch Ctrl-C, so that the program does not exit while the pager owns the terminal.
	return Interruptible(ctx, func(context.Context) error { return viewer.Run() })
}

// writeRoff writes page as roff. heading is the macro for section titles.
func writeRoff(b *bytes.Buffer, heading string, page []Section) {
	for _, s := range page {
		title := cmp.Or(strings.Replace(s.Title, "Usage", "Synopsis", 1), "Description")
		if heading == ".SH" {
			title = strings.ToUpper(title)
		}
		fmt.Fprintf(b, "%s %s\n", heading, title)
		for _, paragraph := range paragraphs(s.Prose) {
			if paragraph == "" {
				b.WriteString(".PP\n")
			} else {
				fmt.Fprintf(b, "%s\n.br\n", roff(paragraph))
			}
		}
		for _, e := range s.Entries {
			fmt.Fprintf(b, ".TP\n\\fB%s\\fR\n%s\n", roff(e.Term), roff(e.Meaning))
		}
		if s.Code != "" {
			fmt.Fprintf(b, ".PP\n.nf\n%s\n.fi\n", roff(s.Code))
		}
	}
}

// roff escapes s so that it is displayed literally and can be pasted into a shell.
func roff(s string) string {
	var b strings.Builder
	for i, r := range s {
		switch {
		case r == '.' && (i == 0 || s[i-1] == '\n'):
			b.WriteString(`\&.`)
		case roffEscapes[r] != "":
			b.WriteString(roffEscapes[r])
		case r > unicode.MaxASCII:
			fmt.Fprintf(&b, `\[u%04X]`, r)
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}

var roffEscapes = map[rune]string{'\\': `\e`, '-': `\-`, '\'': `\(aq`, '`': `\(ga`, '^': `\(ha`, '~': `\(ti`}
