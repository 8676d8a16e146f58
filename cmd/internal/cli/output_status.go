package cli

import (
	"fmt"
	"io"

	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
)

// statusLine is the last line of a terminal, which a command redraws to show its progress. It uses no escape codes, and
// is not safe for concurrent use.
type statusLine struct {
	terminal io.Writer
	width    int // width of the displayed line; 0 if there is none
}

// draw replaces the line. The caller must have escaped text.
func (l *statusLine) draw(text string) {
	line := []rune(text)
	if columns := terminal.Columns(l.terminal); columns > 1 && len(line) >= columns {
		line = line[len(line)-columns+1:] // a wrapped line cannot be redrawn, so drop its beginning
	}
	fmt.Fprintf(l.terminal, "\r%-*s", l.width, string(line))
	l.width = len(line)
}

func (l *statusLine) clear() {
	if l.width > 0 {
		l.draw("")
		fmt.Fprint(l.terminal, "\r")
	}
}
