package lines

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
)

const maxRanges = 50

type Summary struct {
	Lines     int64 // lines with a result; no later line was sent
	Succeeded int64
	Bytes     int64 // total size of the successful lines

	// Stop is the reason why sending stopped before the end of the input, or nil. It is ErrFailed, the cause of the
	// context, or an error from the input, Open, Report or Idle.
	Stop error

	skipped  int64
	unsent   int64      // trailing failed lines that can be resent unchanged
	failures []failures // ordered by first line
	code     api.Code   // the code that all failures share, or CodePartial
}

// ErrFailed reports that sending stopped at a failed line.
var ErrFailed = errors.New("a line has failed")

// Resume returns the line from which to resume. No handler has seen that line or any later one.
func (s Summary) Resume() int64 { return s.Last() - s.unsent + 1 }

func (s Summary) Last() int64 { return s.skipped + s.Lines }

type failures struct {
	outcome string
	ranges  []Range
	unnamed int64 // failed lines that did not fit in ranges
}

type Range struct{ First, Last int64 }

func (r Range) String() string {
	if r.First == r.Last {
		return strconv.FormatInt(r.First, 10)
	}
	return fmt.Sprintf("%d-%d", r.First, r.Last)
}

// OutcomePartial is the outcome of a publish that only some of its receivers have handled.
const OutcomePartial = "PARTIAL"

// Classify returns the code and the outcome of a line's error. The outcome is never empty.
func Classify(err error) (code api.Code, outcome string) {
	f, ok := errors.AsType[*api.Fault](err)
	switch {
	case !ok:
		return api.CodeInternal, api.Unknown
	case f.Code == api.CodePartial:
		return f.Code, cmp.Or(f.Outcome, OutcomePartial)
	case f.Code == api.CodeUsage:
		return f.Code, cmp.Or(f.Outcome, api.NotDelivered)
	}
	return f.Code, cmp.Or(f.Outcome, api.Unknown)
}

func (s *Summary) add(size int64, err error) {
	s.Lines++
	if err == nil {
		s.Succeeded++
		s.Bytes += size
		s.unsent = 0
		return
	}
	code, outcome := Classify(err)
	s.unsent++
	if outcome != api.NotDelivered || code == api.CodeTooLarge || code == api.CodeKeyReused {
		s.unsent = 0
	}
	if s.code != "" && s.code != code {
		code = api.CodePartial
	}
	s.code = code
	i := slices.IndexFunc(s.failures, func(f failures) bool { return f.outcome == outcome })
	if i < 0 {
		i = len(s.failures)
		s.failures = append(s.failures, failures{outcome: outcome})
	}
	s.failures[i].add(s.Last())
}

func (f *failures) add(line int64) {
	switch last := len(f.ranges) - 1; {
	case last >= 0 && f.ranges[last].Last == line-1:
		f.ranges[last].Last = line
	case len(f.ranges) < maxRanges:
		f.ranges = append(f.ranges, Range{line, line})
	default:
		f.unnamed++
	}
}

// Code returns the error code for the whole run. It is CodePartial unless every line failed with the same code, and
// empty if there were no lines.
func (s Summary) Code() api.Code {
	if s.Succeeded > 0 {
		return api.CodePartial
	}
	return s.code
}

// Outcome returns the outcome of the whole run if all lines failed in the same way, or else "". It is api.NotDelivered
// if there were no lines.
func (s Summary) Outcome() string {
	if s.Lines == 0 {
		return api.NotDelivered
	}
	if s.Succeeded > 0 || len(s.failures) != 1 || s.failures[0].outcome == OutcomePartial {
		return ""
	}
	return s.failures[0].outcome
}

// Failures lists the failed lines, with one text per outcome, such as "NOT DELIVERED: lines 3-7, 12".
func (s Summary) Failures() (texts []string) {
	for _, f := range s.failures {
		var names []string
		for _, r := range f.ranges {
			names = append(names, r.String())
		}
		noun := "lines"
		if len(f.ranges) == 1 && f.ranges[0].First == f.ranges[0].Last {
			noun = "line"
		}
		text := f.outcome + ": " + noun + " " + strings.Join(names, ", ")
		if f.unnamed > 0 {
			text += fmt.Sprintf(" and %d more, listed above", f.unnamed)
		}
		texts = append(texts, text)
	}
	return texts
}
