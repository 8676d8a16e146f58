// Package humantime parses the durations and timestamps that users supply. Every entry point uses it, so that flags,
// files, HTTP parameters and frames accept the same syntax.
package humantime

import (
	"math"
	"strconv"
	"strings"
	"time"
)

const DurationExamples = "5s, 500ms, 1h30m or 7d"

// maxLength limits the input, because package time copies invalid input into its errors several times.
const maxLength = 64

// ParseDuration accepts the syntax of [time.ParseDuration], optionally preceded by days of 24 hours, as in "1d12h".
func ParseDuration(text string) (d time.Duration, ok bool) {
	if len(text) > maxLength {
		return 0, false
	}
	days, rest, hasDays := strings.Cut(text, "d")
	if !hasDays {
		d, err := time.ParseDuration(text)
		return d, err == nil
	}
	if strings.Trim(days, "+-.0123456789") != "" {
		return 0, false
	}
	// Read the days as hours, and then add the other 23 hours of each day.
	hours, daysErr := time.ParseDuration(days + "h")
	d, err := time.ParseDuration(days + "h" + rest)
	if daysErr != nil || err != nil || hours.Abs() > (math.MaxInt64-d.Abs())/23 {
		return 0, false
	}
	return d + 23*hours, true
}

// ParseDurationOrSeconds is like [ParseDuration], but also accepts a plain number of seconds. It is for the shell,
// where that is the convention. Elsewhere, a plain number could just as well mean milliseconds or days.
func ParseDurationOrSeconds(text string) (d time.Duration, ok bool) {
	if seconds, err := strconv.ParseFloat(text, 64); err == nil {
		text = strconv.FormatFloat(seconds, 'f', -1, 64) + "s"
	}
	return ParseDuration(text)
}
