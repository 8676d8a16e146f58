package cli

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

	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/urfave/cli/v2"
)

func (p *program) manCommand() *cli.Command {
	return &cli.Command{
		Name: "man", Category: "Program", ArgsUsage: "[VERB]",
		Usage: "show the manual page of the program, or of one verb",
		Description: `At a terminal the page opens in man(1). Otherwise standard output gets its roff source;
save that as parley.1 in a directory such as /usr/local/share/man/man1.`,
		CustomHelpTemplate: "\n$ parley man send\n$ parley man > parley.1",
		Action:             p.verb("man", 0, -1, (*call).man),
	}
}

func (c *call) man() error {
	name, summary, page, verbs := "parley", c.app.Usage, programPage(c.app), c.app.Commands
	if c.NArg() > 0 {
		verb, err := lookup(verbs, c.Args().Slice())
		if err != nil {
			return err
		}
		name, summary, page, verbs = strings.ReplaceAll(verb.HelpName, " ", "-"), verb.Usage, verbPage(verb), verb.Subcommands
	}
	var b bytes.Buffer
	v := version()
	date, _, _ := strings.Cut(v.Time, "T")
	fmt.Fprintf(&b, ".TH %s 1 %q %q\n.nh\n.ad l\n", strings.ToUpper(name), date, "parley "+v.Version)
	fmt.Fprintf(&b, ".SH NAME\n%s\n", roff(name+" - "+summary))
	writeRoff(&b, ".SH", page)
	for _, verb := range withSubverbs(verbs...) {
		fmt.Fprintf(&b, ".SH %s\n%s\n", strings.ToUpper(verb.HelpName), roff(verb.Usage))
		writeRoff(&b, ".SS", verbPage(verb))
	}
	if !display.IsTerminal(c.Stdout) {
		_, err := b.WriteTo(c.Stdout)
		return err
	}
	if err := c.openManual(name, b.Bytes()); err != nil {
		return usage(`the manual could not be shown: %v; "parley help" has the same text`, err)
	}
	return nil
}

// openManual runs man(1) on a temporary file, since not every man reads standard input.
func (c *call) openManual(name string, page []byte) error {
	dir, err := os.MkdirTemp("", "man")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, name+".1")
	if err := os.WriteFile(path, page, 0o600); err != nil {
		return err
	}
	viewer := exec.CommandContext(c.Context.Context, "man", path)
	viewer.Stdin, viewer.Stdout, viewer.Stderr = c.Stdin, c.Stdout, c.Stderr
	// Ctrl-C is for the pager, which keeps the terminal.
	return c.interruptible(func(context.Context) error { return viewer.Run() })
}

// writeRoff writes page with the macro heading before each title.
func writeRoff(b *bytes.Buffer, heading string, page []section) {
	for _, s := range page {
		title := cmp.Or(strings.Replace(s.title, "Usage", "Synopsis", 1), "Description")
		if heading == ".SH" {
			title = strings.ToUpper(title)
		}
		fmt.Fprintf(b, "%s %s\n", heading, title)
		for _, paragraph := range paragraphs(s.prose) {
			if paragraph == "" {
				b.WriteString(".PP\n")
			} else {
				fmt.Fprintf(b, "%s\n.br\n", roff(paragraph))
			}
		}
		for _, e := range s.entries {
			fmt.Fprintf(b, ".TP\n\\fB%s\\fR\n%s\n", roff(e.term), roff(e.meaning))
		}
		if s.code != "" {
			fmt.Fprintf(b, ".PP\n.nf\n%s\n.fi\n", roff(s.code))
		}
	}
}

// roff escapes s so that it is shown as it is, and can be pasted into a shell.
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
