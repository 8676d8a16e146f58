package api

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// This file parses text from faults that an agent in another process has sent.
// Package wiretext pins the phrases.

// UnmarshalJSON decodes a fault, and fills in the fields that an older agent sends only as text.
func (f *Fault) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*faultFields)(f))
	f.parseText()
	return err
}

func (f *Fault) parseText() {
	f.Denied = f.Denied || reportsDenial(f.Code, f.Message)
}

// UnmarshalJSON decodes a failure, and fills in the fields that an older agent sends only as text.
func (f *Failure) UnmarshalJSON(data []byte) error {
	type fields Failure
	err := json.Unmarshal(data, (*fields)(f))
	f.Denied = f.Denied || reportsDenial(f.Code, f.Error)
	return err
}

// reportsDenial checks the code first, because the text of another code may be a handler's.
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

// deniedAttempt matches a rejection, which follows a member's name or words such as "its handler failed 3 times". It
// does not match the error of a handler that quotes a denial of its own call.
var deniedAttempt = regexp.MustCompile(`^[^:]*: ` + wiretext.Forbidden)

// isDenied reports whether the policy has made the job a dead letter, or withholds its result. An outbox stores only
// the text of a receiver's rejection.
func (j Job) isDenied() bool {
	return j.State == StateFailed && deniedAttempt.MatchString(j.Why) ||
		j.State == StateDone && strings.HasPrefix(j.Why, wiretext.ResultForbidden)
}

// TimeToLeave returns the duration in a [StillLeaving] fault. It reports false for any other error.
func TimeToLeave(err error) (time.Duration, bool) {
	if err == nil {
		return 0, false
	}
	_, text, _ := strings.Cut(err.Error(), wiretext.StillLeaving)
	longest, err := time.ParseDuration(text)
	return longest, err == nil
}

// remoteStopReason returns the reason in an [AgentGone] fault that was decoded from JSON.
func remoteStopReason(f *Fault) (reason string, ok bool) {
	return strings.CutSuffix(f.Message, wiretext.RestartAdvice)
}

// Parts returns why a message has failed, without the words that name the call and its outcome, and the advice, which
// may be empty.
func (f *Fault) Parts() (why, advice string) {
	why = f.Message
	if rest, ok := strings.CutPrefix(f.Message, f.Reason+"; "); ok && f.Reason != "" {
		why, advice = f.Reason, rest
	}
	if _, cause, ok := strings.Cut(why, fmt.Sprintf(wiretext.Failed, "", f.Outcome)); ok {
		why = cause
	}
	return why, advice
}

// HasSucceeded reports whether the node's handler has succeeded, even if its output was too large to return.
func (r Reply) HasSucceeded() bool {
	f := r.Fault
	return f == nil || f.Outcome == HandlerFailed && f.ExitCode == 0 && strings.Contains(f.Message, wiretext.OnlyOutputFailed)
}
