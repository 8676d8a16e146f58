package humantime

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var errFormat = errors.New("its format is not recognized")

// layouts are the formats of date(1), without their time zones. Seconds may have a fraction.
var layouts = []string{
	"2006-01-02T15:04:05", "2006-01-02T15:04", "2006-01-02T15", "2006-01-02", // -I
	"2006-01-02 15:04:05", "2006-01-02 15:04", // --rfc-3339
	"Mon, 2 Jan 2006 15:04:05", // -R

	// The defaults of the C locale and the English locales.
	"Mon Jan 2 15:04:05 2006", "Mon Jan 2 3:04:05 PM 2006",
	"Mon 2 Jan 15:04:05 2006", "Mon 2 Jan 2006 15:04:05", "Mon 2 Jan 2006 3:04:05 PM",
}

var (
	unixTime = regexp.MustCompile(`^(@?)(\d+)(\.\d+)?$`)

	// aroundZone captures three parts: the date and time, the time zone, and a trailing year.
	aroundZone = regexp.MustCompile(`^(.*?\d[T:]\d[\d:.,]*(?: [AP]M\b)?) ?([A-Z]+|[+-][\d:]+)?( \d{4})?$`)
)

// ParseTime accepts RFC 3339, Unix time in seconds, and the usual output formats of date(1). Except for Unix time, the
// text must include a time zone.
//
// local is the time zone of the user who wrote the text, or nil if that is unknown. An ambiguous abbreviation such as
// CST is accepted only if local uses it at that time.
func ParseTime(text string, local *time.Location) (time.Time, error) {
	t, err := parseTime(text, local)
	if err != nil {
		return time.Time{}, fmt.Errorf("%.48q is not a valid time: %w", text, err)
	}
	return t, nil
}

func parseTime(text string, local *time.Location) (time.Time, error) {
	if len(text) > maxLength {
		return time.Time{}, errFormat
	}
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return t, nil
	}
	text = strings.ToUpper(strings.Join(strings.Fields(text), " "))
	if m := unixTime.FindStringSubmatch(text); m != nil {
		return parseUnix(m[2], m[3], m[1] != "")
	}
	zone := ""
	if m := aroundZone.FindStringSubmatch(text); m != nil {
		text, zone = m[1]+m[3], m[2]
	}
	wall, err := parseWallClock(text)
	if err != nil {
		return time.Time{}, err
	}
	offset, err := zoneOffset(zone, wall, local)
	return wall.Add(-offset), err
}

// parseUnix reads Unix time. Without "@", the number must have ten digits, so that a date such as 20310301 is rejected.
func parseUnix(digits, fraction string, isMarked bool) (time.Time, error) {
	const usualDigits = 10 // from 2001 to 2286
	if len(digits) > usualDigits || len(digits) < usualDigits && !isMarked {
		return time.Time{}, errors.New("a number must be Unix time in seconds, which has 10 digits")
	}
	seconds, _ := strconv.ParseInt(digits, 10, 64) // unixTime has checked the syntax of both parts
	rest, _ := time.ParseDuration("0" + fraction + "s")
	return time.Unix(seconds, 0).Add(rest), nil
}

// parseWallClock reads an uppercase date and time without a zone, as if it were in UTC.
func parseWallClock(text string) (time.Time, error) {
	failure := errFormat
	for _, layout := range layouts {
		t, err := time.Parse(layout, text)
		if err == nil {
			if strings.HasPrefix(layout, "Mon") && !strings.EqualFold(text[:3], t.Format("Mon")) {
				return time.Time{}, fmt.Errorf("%s is a %s", t.Format("2 January 2006"), t.Weekday())
			}
			return t, nil
		}
		if hasShape(text, layout) {
			failure = errors.New("that date or time of day does not exist")
		}
	}
	return time.Time{}, failure
}

var twoDigits = regexp.MustCompile(`\d\d`)

// hasShape reports whether text would match layout if all its numbers were in range.
func hasShape(text, layout string) bool {
	_, err := time.Parse(layout, twoDigits.ReplaceAllString(text, "01"))
	return err == nil
}
