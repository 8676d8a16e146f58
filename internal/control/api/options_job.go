package api

import (
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/text/humantime"
)

// JobOptions are the options that make a stored message a job with its own ID.
type JobOptions struct {
	KeepResult bool          // keep the handler's reply
	Delay      time.Duration // start after this delay
	At         string        // start time for humantime.ParseTime
	Attempts   int           // failures after which the job becomes a dead letter; 0 uses the agent's setting
}

// Limits of JobOptions. MaxDelay also applies to the Delay of an Answer.
const (
	MaxDelay    = 10 * 365 * 24 * time.Hour
	MaxAttempts = 1_000_000
)

// noDelay replaces an explicit Delay of 0, so that the message still counts as a job.
const noDelay = time.Nanosecond

var errAttempts = fmt.Errorf("attempts must be from 1 to %d", MaxAttempts)

func (o JobOptions) IsJob() bool { return o != JobOptions{} }

// Start returns when a job that is stored now becomes due, or the zero time if it has neither Delay nor At. The
// options must have been validated.
func (o JobOptions) Start() time.Time {
	if o.Delay == 0 && o.At == "" {
		return time.Time{}
	}
	if at, _ := o.parseAt(); at.After(time.Now()) {
		return at
	}
	return time.Now().Add(o.Delay)
}

// parseAt parses At, or returns the zero time if At is empty. There is no default time zone, because the caller's zone
// may differ from this process's.
func (o JobOptions) parseAt() (time.Time, error) {
	if o.At == "" {
		return time.Time{}, nil
	}
	return humantime.ParseTime(o.At, nil)
}

const pastTolerance = 5 * time.Second

func (t SendOptions) PastWarning() string {
	at, err := t.parseAt()
	if t.At == "" || err != nil || time.Since(at) <= pastTolerance {
		return ""
	}
	warning := "the start time " + at.UTC().Format(time.RFC3339) + " is in the past, so the job is due now"
	if t.TTL > 0 {
		warning += ", and its time to live counts from now"
	}
	return warning
}

// WithWarning returns s with an additional warning, which may be empty. The new warning is prepended, so that any
// suggestion stays at the end of the text, where it can be removed for some callers.
func (s Stored) WithWarning(warning string) Stored {
	if warning != "" && s.Warning != "" {
		warning += "; "
	}
	s.Warning = warning + s.Warning
	if s.PlainWarning != "" {
		s.PlainWarning = warning + s.PlainWarning
	}
	return s
}

func (t SendOptions) findJobConflict() (why string, next Advice) {
	if !t.IsJob() {
		return "", Advice{}
	}
	at, err := t.parseAt()
	switch {
	case t.At != "" && t.Delay != 0:
		return "it has two start times", Advise("omit %s or %s", OptionDelay, OptionAt)
	case err != nil:
		return err.Error(), Advise("write %s as in 2031-03-01T09:30:00Z or 2031-03-01T10:30:00+01:00 (in a URL, + is %%2B)", OptionAt)
	case t.Delay < 0:
		return "its delay is negative", Advise("omit %s to start now", OptionDelay)
	case t.Delay > MaxDelay, time.Until(at) > MaxDelay:
		return "it would start in more than 10 years", Advise("check %s or %s", OptionDelay, OptionAt)
	case t.Attempts < 0, t.Attempts > MaxAttempts:
		return errAttempts.Error(), Advise("correct %s", OptionAttempts)
	case t.Attempts > 1 && t.Once:
		return "one option forbids a second attempt, and another allows it", Advise("omit %s or %s", optionOnce, OptionAttempts)
	}
	return "", Advice{}
}
