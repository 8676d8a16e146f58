package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/text/display"
)

// text truncates text from another node, and replaces its backquotes, which findings use to mark names.
func text(s string) string { return strings.ReplaceAll(fmt.Sprintf("%.300s", s), "`", "'") }

// longText is like text with a higher limit, for instructions, which are useless when truncated.
func longText(s string) string { return strings.ReplaceAll(fmt.Sprintf("%.1000s", s), "`", "'") }

// name marks a name, address or topic in a sentence.
func name(s string) string { return "`" + text(s) + "`" }

func words(s string) string { return strings.ReplaceAll(text(s), "_", " ") }

// Plain removes the backquotes that mark names in a sentence.
func Plain(sentence string) string { return strings.ReplaceAll(sentence, "`", "") }

func names(all []string) string {
	all = distinct(all)
	for i, s := range all {
		all[i] = name(s)
	}
	if len(all) > 4 {
		all = append(all[:3], fmt.Sprintf("%d more", len(all)-3))
	}
	if last := len(all) - 1; last > 0 {
		return strings.Join(all[:last], ", ") + " and " + all[last]
	}
	return strings.Join(all, "")
}

func namesOf(nodes []*node) (all []string) {
	for _, n := range nodes {
		all = append(all, n.Name)
	}
	return all
}

func subject(all []string, singular, plural string) string {
	if len(distinct(all)) == 1 {
		return names(all) + " " + singular
	}
	return names(all) + " " + plural
}

func distinct(all []string) []string { return slices.Compact(slices.Sorted(slices.Values(all))) }

// command formats a command line that is safe to paste. It replaces any argument that is not a plain word with the
// placeholder VALUE.
func command(format string, args ...string) string {
	safe := make([]any, len(args))
	for i, arg := range args {
		safe[i] = display.Argument(arg, "VALUE")
	}
	return fmt.Sprintf(format, safe...)
}

func span(d time.Duration) string {
	const day = 24 * time.Hour
	unit, noun := time.Second, "second"
	switch d = d.Abs(); {
	case d >= 2*day:
		unit, noun = day, "day"
	case d >= 2*time.Hour:
		unit, noun = time.Hour, "hour"
	case d >= 2*time.Minute:
		unit, noun = time.Minute, "minute"
	}
	return display.Count(int(d.Round(unit)/unit), noun)
}

func date(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 MST") }
