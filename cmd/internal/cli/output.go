package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/parley-mesh/parley/cmd/internal/display"
)

// line writes v as one line of JSON.
func (p *program) line(v any) error {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return err
	}
	p.wroteJSON.Store(true)
	_, err := p.Stdout.Write(display.JSON(b.Bytes()))
	return err
}

// say writes a note for people to standard error, escaped except for newlines and tabs.
func (p *program) say(format string, args ...any) {
	_, _ = p.Stderr.Write(display.AppendText(nil, fmt.Appendf(nil, format+"\n", args...)))
}

// write writes s to standard output as it is.
func (p *program) write(s string) { _, _ = io.WriteString(p.Stdout, s) }

// writeBody writes a message's body to standard output. A file or pipe gets the
// exact bytes. A terminal gets them escaped, and ending in a newline.
func (p *program) writeBody(body []byte) error {
	if display.IsTerminal(p.Stdout) && len(body) > 0 {
		body = bytes.ReplaceAll(body, []byte("\r\n"), []byte("\n"))
		body = append(display.AppendText(nil, bytes.TrimSuffix(body, []byte("\n"))), '\n')
	}
	_, err := p.Stdout.Write(body)
	return err
}

// Colours of table cells.
const (
	plain  = ""
	green  = "\x1b[32m"
	yellow = "\x1b[33m"
	red    = "\x1b[31m"
	bold   = "\x1b[1m"
	faint  = "\x1b[2m"
	reset  = "\x1b[0m"
)

// colours reports whether output to w is coloured.
func (p *program) colours(w io.Writer) bool {
	if v, ok := p.env("NO_COLOR"); ok && v != "" {
		return false
	}
	if term, _ := p.env("TERM"); term == "dumb" {
		return false
	}
	return display.ShowsEscapes(w)
}

// cell is one field of a table.
type cell struct{ text, colour string }

// table writes rows in columns.
func (p *program) table(rows [][]cell) { p.write(p.tableText(rows)) }

// tableText lays rows out in columns. It escapes every cell.
func (p *program) tableText(rows [][]cell) string {
	var width []int
	for _, row := range rows {
		for i, c := range row {
			if i == len(width) {
				width = append(width, 0)
			}
			width[i] = max(width[i], utf8.RuneCountInString(display.Line(c.text)))
		}
	}
	colours := p.colours(p.Stdout)
	var all strings.Builder
	for _, row := range rows {
		line, pad := "", 0
		for i, c := range row {
			if c.text = display.Line(c.text); c.text == "" {
				pad += width[i] + 2
				continue
			}
			line += strings.Repeat(" ", pad)
			if c.colour != plain && colours {
				line += c.colour + c.text + reset
			} else {
				line += c.text
			}
			pad = width[i] - utf8.RuneCountInString(c.text) + 2
		}
		all.WriteString(line + "\n")
	}
	return all.String()
}

// millis returns d in milliseconds, for JSON.
func millis(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// Short names for what most messages need.

func sprintf(format string, args ...any) string { return fmt.Sprintf(format, args...) }
func quote(s string) string                     { return strconv.Quote(s) }
func short(d time.Duration) string              { return display.Duration(d) }
func counted(n int, noun string) string         { return display.Count(n, noun) }

func age(since time.Time) string {
	if since.IsZero() {
		return "-"
	}
	return time.Since(since).Round(time.Second).String()
}

// tagText writes tags in the order of their keys.
func tagText(tags map[string]string) string {
	if len(tags) == 0 {
		return "-"
	}
	var out []string
	for _, k := range slices.Sorted(maps.Keys(tags)) {
		out = append(out, k+"="+display.Line(tags[k]))
	}
	return strings.Join(out, ",")
}
