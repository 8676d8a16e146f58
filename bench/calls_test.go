package main

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestTrialsShowWhetherHandlersRunConcurrently(t *testing.T) {
	handlerTimes := map[byte]time.Duration{shortWait: shortWaitTime, longWait: longWaitTime}
	for _, c := range []struct {
		name     string
		measure  trial
		handlers int // that can run concurrently
		want     time.Duration
	}{
		{"concurrent burst", timeBurst, callers, shortWaitTime},
		{"serial burst", timeBurst, 1, callers * shortWaitTime},
		{"concurrent behind", timeBehind, callers, 0},
		{"serial behind", timeBehind, 1, longWaitTime - headStart},
	} {
		synctest.Test(t, func(t *testing.T) {
			slots := make(chan struct{}, c.handlers)
			call := func(body []byte) ([]byte, error) {
				slots <- struct{}{}
				time.Sleep(handlerTimes[body[waitIndex]])
				<-slots
				return body, nil
			}
			if got, err := c.measure(slices.Repeat([]roundTrip{call}, callers), callSize); got != c.want || err != nil {
				t.Errorf("%s: got %v, %v; want %v", c.name, got, err, c.want)
			}
		})
	}
}
