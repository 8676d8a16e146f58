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

// UnmarshalJSON also fills in the fields that an agent sends only as part of Message.
func (f *Fault) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*faultFields)(f))
	f.parseText()
	return err
}

func (f *Fault) parseText() {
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
		return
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
