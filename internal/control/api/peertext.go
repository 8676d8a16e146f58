package api

import (
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// This file parses text from faults that an agent in another process has sent.
// Package wiretext pins the phrases.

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
