package cli

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/internal/text/display"
)

const (
	plain  = ""
	green  = "\x1b[32m"
	yellow = "\x1b[33m"
	red    = "\x1b[31m"
	bold   = "\x1b[1m"
	faint  = "\x1b[2m"
	reset  = "\x1b[0m"
)

func colours(c *command.Invocation) bool {
	return c.Getenv("NO_COLOR") == "" && c.Getenv("TERM") != "dumb" && terminal.ShowsEscapes(c.Stdout)
}

type cell struct{ text, colour string }

func printTable(c *command.Invocation, rows [][]cell) { _ = c.Print(tableText(c, rows)) }

// tableText lays rows out in columns. It escapes every cell.
func tableText(c *command.Invocation, rows [][]cell) string {
	var width []int
	for _, row := range rows {
		for i, c := range row {
			if i == len(width) {
				width = append(width, 0)
			}
			width[i] = max(width[i], utf8.RuneCountInString(display.Line(c.text)))
		}
	}
	coloured := colours(c)
	var all strings.Builder
	for _, row := range rows {
		line, pad := "", 0
		for i, c := range row {
			c.text = display.Line(c.text)
			if c.text == "" {
				pad += width[i] + 2
				continue
			}
			line += strings.Repeat(" ", pad)
			if c.colour != plain && coloured {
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

func millis(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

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

func tagText(tags map[string]string) string {
	if len(tags) == 0 {
		return "-"
	}
	var out []string
	for _, k := range slices.Sorted(maps.Keys(tags)) {
		out = append(out, display.Tag(k, tags[k]))
	}
	return strings.Join(out, ",")
}

func printEach[T any](c *command.Invocation, records []T) error {
	for _, r := range records {
		if err := c.PrintJSON(r); err != nil {
			return err
		}
	}
	return nil
}
