package client

import (
	"io"
	"log/slog"
	"testing"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

// streamFailure is an error that terminates one connection of a stream, and whether the client should then reconnect.
type streamFailure struct {
	err                error
	retriedBeforeStart bool // applies until the agent first accepts the stream
	retriedAfterStart  bool
}

func faultWithCode(code api.Code) error { return api.NewFault(code, "", string(code), nil) }

var streamFailures = []streamFailure{
	{faultWithCode(api.CodeUnreachable), true, true},
	{faultWithCode(api.CodeBusy), false, true},
	{faultWithCode(api.CodeInternal), false, true},
	{io.ErrUnexpectedEOF, false, true},
	{faultWithCode(api.CodeUsage), false, false},
	{faultWithCode(api.CodeForbidden), false, false},
	{faultWithCode(api.CodeRefused), false, false},
	{faultWithCode(api.CodeNoMap), false, false},
	{nil, false, false},
}

func TestStreamReconnectsOnlyAfterTransientFailures(t *testing.T) {
	property.Check(t, 200, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			var last streamFailure
			hasStarted, wantAttempt := false, true
			err := keepStreaming(t.Context(), slog.New(slog.DiscardHandler), func(started func()) error {
				if !wantAttempt {
					t.Fatalf("got another attempt after %v (started: %v), want none", last.err, hasStarted)
				}
				if rapid.Bool().Draw(t, "accepted") {
					hasStarted = true
					started()
				}
				last = rapid.SampledFrom(streamFailures).Draw(t, "failure")
				wantAttempt = last.retriedBeforeStart || hasStarted && last.retriedAfterStart
				return last.err
			})
			if wantAttempt {
				t.Fatalf("got no attempt after %v (started: %v), want another", last.err, hasStarted)
			}
			if err != last.err {
				t.Fatalf("got %v, want %v", err, last.err)
			}
		})
	})
}
