package api

import (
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
