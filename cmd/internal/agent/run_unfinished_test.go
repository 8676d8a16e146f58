package agent

import (
	"context"
	"errors"
	"testing"

	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

func TestShutdownWarningKeepsOtherErrors(t *testing.T) {
	mail := &unicast.ShutdownError{Err: &wiring.UnfinishedError{Work: "1 handler running", Cause: context.DeadlineExceeded}}
	got := describeUnfinished(errors.Join(errors.Join(mail), errors.New("cannot close the outbox")))
	if want := "--grace expired with 1 handler running\ncannot close the outbox"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
