package runner

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/text/humantime"
)

func delayIn(output string) string {
	last := output[strings.LastIndexByte(output, '\n')+1:]
	if text, found := strings.CutPrefix(last, "delay="); found {
		return strings.TrimSpace(text)
	}
	return ""
}

// parseDelay parses a duration, or a number of seconds as in Retry-After.
func parseDelay(text string) (delay time.Duration, ok bool) {
	delay, ok = humantime.ParseDurationOrSeconds(text)
	return delay, ok && delay >= 0 && delay <= api.MaxDelay
}

// requestedDelay returns the retry delay that the failed command asked for, or 0, and a phrase for the log.
func requestedDelay(m api.Message, failure error) (delay time.Duration, what string) {
	exit, ok := errors.AsType[*exitError](failure)
	if !ok || exit.delay == "" {
		return 0, "was deferred"
	}
	delay, ok = parseDelay(exit.delay)
	switch {
	case !ok:
		return 0, fmt.Sprintf("was deferred only briefly, because its delay %.40q is not a duration such as 30s, up to 10 years", exit.delay)
	case m.Attempt == 0: // a sender that reports no attempt cannot receive a delay either
		return 0, "was deferred only briefly, because its sender does not support a delay"
	}
	return delay, "was deferred for " + display.Duration(delay)
}
