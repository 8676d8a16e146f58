package api

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// This file recovers structured fields from the message text of other processes during JSON decoding. Package wiretext
// defines the phrases.

// UnmarshalJSON also fills in the fields that an older agent sends only as text.
func (f *Fault) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*faultFields)(f))
	f.parseText()
	return err
}

func (f *Fault) parseText() {
	f.Denied = f.Denied || reportsDenial(f.Code, f.Message)
	f.OnlyOutputFailed = f.Outcome == HandlerFailed && f.ExitCode == 0 && strings.Contains(f.Message, wiretext.OnlyOutputFailed)
	if longest, ok := strings.CutPrefix(f.Message, wiretext.StillLeaving); ok {
		f.leaveWithin, _ = time.ParseDuration(longest)
	}
	f.parseStatement()
	if f.Cause == "" && f.Outcome != "" {
		f.parseCause()
	}
}

// parseStatement finds the start of the suggestion and the advice in Message, so that the fault can be rendered again.
func (f *Fault) parseStatement() {
	if f.Advice == "" && f.Suggestion == "" {
		if advice, ok := strings.CutPrefix(f.Message, f.Reason+"; "); ok && f.Reason != "" {
			f.Advice = advice
		} else if cause, ok := strings.CutSuffix(f.Message, wiretext.RestartAdvice); ok && cause != "" {
			f.Advice = restartAdvice.String()
		} else {
			return
		}
	}
	var ok bool
	if f.statement, ok = strings.CutSuffix(f.Message, nextStep(f.Suggestion, f.Advice)); !ok {
		f.statement, f.aside = wiretext.CutSuggestion(strings.TrimSuffix(f.Message, nextStep("", f.Advice)))
	}
}

func (f *Fault) parseCause() {
	if _, cause, ok := strings.Cut(f.opening(), fmt.Sprintf(wiretext.Failed, "", f.Outcome)); ok {
		f.Cause = cause
	} else if before, after, ok := strings.Cut(f.opening(), " ("+f.Outcome+")"); ok {
		f.Cause = before + after
	}
}

func (f *Failure) UnmarshalJSON(data []byte) error {
	type fields Failure
	err := json.Unmarshal(data, (*fields)(f))
	f.Denied = f.Denied || reportsDenial(f.Code, f.Error)
	return err
}

// reportsDenial reports whether text describes a policy denial. It checks the code first, because with other codes
// the text may come from a handler.
func reportsDenial(code Code, text string) bool {
	switch code {
	case CodeRefused:
		return strings.Contains(text, wiretext.Forbidden) || strings.Contains(text, wiretext.GroupReserved) ||
			strings.Contains(text, wiretext.JobForbidden)
	case CodeEmptyGroup:
		return strings.Contains(text, wiretext.MemberExcluded)
	case CodeNoListener:
		return strings.Contains(text, wiretext.SubscribersExcluded)
	}
	return false
}

// deniedAttempt matches a policy denial in Job.Why. The denial must follow the first colon, as in "MEMBER: DENIAL", so
// that a handler error that merely quotes a denial does not match.
var deniedAttempt = regexp.MustCompile(`^[^:]*: ` + wiretext.Forbidden)

// isDenied reports whether the policy has made the job a dead letter, or withholds its result. It must parse Why,
// because an outbox stores only the text of a rejection.
func (j Job) isDenied() bool {
	return j.State == StateFailed && deniedAttempt.MatchString(j.Why) ||
		j.State == StateDone && strings.HasPrefix(j.Why, wiretext.ResultForbidden)
}

func (s Stored) WithoutWarning(warning string) Stored {
	s.Warning = strings.TrimPrefix(strings.TrimPrefix(s.Warning, warning), "; ")
	return s
}
