package once

import (
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestHandlersStopOnlyOnceTheirSenderIsGone(t *testing.T) {
	// Each letter stands for the directory's entry at one check, for a sender whose instance is 1.
	listings := map[rune]struct {
		instance uint64
		failed   bool
	}{
		'a': {1, false}, // alive
		'f': {1, true},  // failed
		'r': {2, false}, // another instance
		'u': {0, false}, // unknown
		'x': {2, true},  // another instance, which has failed
	}
	lagging := strings.Repeat("f", laggingChecks)
	for name, test := range map[string]struct {
		checks    string // a blank is a check while no handler runs
		wantStops bool   // at the last check, and not before
	}{
		"alive":                           {"aaa", false},
		"fails":                           {"aaf", true},
		"restarts":                        {"aar", true},
		"restarts and is unlisted first":  {"aur", true},
		"directory lists an old instance": {"rrxr", false},
		"directory lags behind":           {lagging + "a", false},
		"stays failed":                    {lagging + "f", true},
		"fails again after recovering":    {"ffaf", true},
		"failed before the message":       {"a " + lagging, false},
	} {
		t.Run(name, func(t *testing.T) {
			var s Seen
			var runs []*Run
			var seq uint64
			for i, letter := range test.checks {
				if letter == ' ' {
					for _, run := range runs {
						s.Finish(run, Answer{}, false)
					}
					runs = nil
				}
				for letter != ' ' && len(runs) < 2 {
					seq += runningLists // both are in one list
					runs = append(runs, newRun())
					s.Begin(runs[len(runs)-1], &wirefmt.Envelope{From: "x", ID: wirefmt.NewID(1, seq)})
				}
				gone, busy := s.StopOrphans(func(string) (uint64, bool) { return listings[letter].instance, listings[letter].failed })

				want := test.wantStops && i == len(test.checks)-1
				if slices.Equal(gone, []string{"x"}) != want || busy != (len(runs) > 0) {
					t.Fatalf("check %d: got gone = %v and busy = %v, want a stop = %v with %d handlers", i, gone, busy, want, len(runs))
				}
				for _, run := range runs {
					if got := run.Context.Err() != nil; got != want {
						t.Fatalf("check %d: got canceled = %v, want %v", i, got, want)
					}
				}
			}
		})
	}
}

func TestIdleSendersDoNotHideAnOrphan(t *testing.T) {
	var s Seen
	for instance := range uint64(100) {
		s.First("idle", wirefmt.NewID(instance, 1))
	}
	s.Begin(newRun(), &wirefmt.Envelope{From: "x", ID: wirefmt.NewID(1, 1)})
	s.StopOrphans(func(string) (uint64, bool) { return 1, false })
	if gone, _ := s.StopOrphans(func(string) (uint64, bool) { return 1, true }); !slices.Equal(gone, []string{"x"}) {
		t.Errorf("got %v, want [x]", gone)
	}
}
